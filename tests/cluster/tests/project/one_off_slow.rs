//! One-off commands and forwarded ports under faults, and their guards.

use std::time::Duration;

use cluster_tests::{line::shoal, wait_for, wait_up_to};

use super::one_off::{SLEEPER, Shop};

fn wait_for_removal(shop: &Shop) {
    wait_up_to(
        Duration::from_secs(90),
        "the removal",
        || shop.names(),
        |names| !names.contains("-run-"),
    );
}

#[test]
fn commands_without_a_client_are_removed_and_never_repeated() {
    let mut shop = Shop::new(3);
    let counted = "run db sh -c 'echo -n x >>/data/runs; echo began; exec sleep 600'";
    let _forward = shop.start("forward db 8080:80", "Ctrl-C");

    // A stopped client is as silent as one whose network has vanished.
    let silent = shop.start(counted, "began");
    shop.check(&format!("kill -STOP {}", silent.pid()), 0, "");
    drop(shop.start(counted, "began"));
    shop.cluster.host(0).api(
        "POST",
        "/services/shop_db/one-off",
        Some(&serde_json::json!({"Cmd": ["rm", "/data/runs"]})),
    );
    wait_for_removal(&shop);

    for node in [3, 0] {
        let client = shop.start(counted, "began");
        shop.cluster.host_mut(node).kill_daemon();
        client.ends(125, "may not have finished");
        shop.cluster.host_mut(node).start();
        wait_for_removal(&shop);
    }
    shop.check(
        "echo \"<$(curl -sS http://127.0.0.1:8080/runs)>\"",
        0,
        "<xxxx>",
    );
}

#[test]
fn commands_respect_single_writers_and_the_tokens_limits() {
    let shop = Shop::new(1);
    let manager = shop.cluster.host(0);
    shop.check(
        "$P forward db 81",
        1,
        "port 81 is closed: the container listens on 7, 80",
    );

    shoal(manager, "service update --writers one shop_db");
    shop.check("$P run db touch /data/x", 1, "Read-only file system");
    shoal(manager, "service scale shop_db=0");
    shop.check("$P forward db 80", 1, "no running task");
    let writer = shop.start(
        "run db sh -c 'touch /data/x && echo began; sleep 600'",
        "began",
    );
    shoal(manager, "service scale --detach shop_db=1");
    let tasks = || shoal(manager, "service ps --no-trunc shop_db");
    wait_for("the service to wait", tasks, |tasks| {
        tasks.contains("only one writer")
    });
    drop(writer);
    shop.cluster.wait_running(0, "shop_db", 1);

    let sleeper = shop.start(SLEEPER, "began");
    shoal(manager, "service update --cap-add NET_ADMIN shop_db");
    for line in ["$P run db true", "$P forward db 80"] {
        shop.check(line, 1, "--allow cap=NET_ADMIN");
    }
    shoal(manager, "stack rm shop");
    sleeper.ends(125, "the cluster stopped the command");
}
