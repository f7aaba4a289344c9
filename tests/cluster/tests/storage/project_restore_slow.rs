//! Restores of projects on each size of cluster, and with a party killed in each phase.

use std::fs;

use cluster_tests::{
    Cluster,
    line::{accepting, create, refused},
    wait_for,
};
use serde_json::{Value, json};

use super::project_restore::{Shop, return_to_a_backup, roll_back_with_data};

const ROUTE: &str = "/swarm/stacks/app/restore";

#[test]
fn a_project_returns_to_a_backup_on_one_and_three_servers() {
    return_to_a_backup(Cluster::formed(1, 0));
    return_to_a_backup(Cluster::formed(3, 0));
}

#[test]
fn a_rollback_restores_the_data_on_two_and_three_servers() {
    roll_back_with_data(Cluster::formed(1, 1));
    roll_back_with_data(Cluster::formed(3, 0));
}

fn wait_phase(shop: &Shop, phase: Option<&str>) -> Value {
    let status = || shop.cluster.host(shop.via).api("GET", ROUTE, None);
    wait_for("the restore's phase", status, |status| {
        status["Phase"].as_str() == phase
    })
}

/// Starts a restore, and returns when it is in `phase`. No client stays connected, as if it had
/// been killed. The containers that have the file `/tmp/hold` keep the restore in that phase.
fn start(shop: &Shop, point: &str, phase: &str) {
    match phase {
        "stopping" => drop(shop.exec("db", "touch /tmp/hold")),
        "installing" => drop(shop.exec("reader", "touch /tmp/hold")),
        _ => {}
    }

    shop.cluster.host(shop.via).api(
        "POST",
        ROUTE,
        Some(&json!({"Point": point, "Accept": ["secret:key"]})),
    );
    wait_phase(shop, Some(phase));
}

fn release_holds(shop: &Shop) {
    let home = shop.cluster.hosts().last().unwrap();
    for container in home.shoal(&["ps", "--quiet"]).lines() {
        home.try_shoal(&["exec", container, "rm", "-f", "/tmp/hold"]);
    }
}

#[test]
fn a_restore_is_whole_or_absent_when_any_party_is_killed_in_any_phase() {
    let mut shop = Shop::new(Cluster::formed(3, 1), "{x-protect: {copies: 1}}", "");
    shop.order("saved");
    let (saved, point) = (shop.view(), shop.back_up());
    shop.run("backup off");

    // It is outside the project, so it stops only when the volume is replaced.
    let reader = "--name app_reader --stop-grace-period 5m --mount src=app_rows,dst=/data,readonly";
    let script = "trap 'while [ -e /tmp/hold ]; do sleep 0.1; done; exit' TERM; while true; do sleep 0.1; done";
    shop.cluster.import("busybox:1", cluster_tests::busybox_tar);
    create(shop.cluster.host(0), reader, script);

    for phase in ["staging", "stopping", "installing"] {
        for party in ["leader", "uploads", "database"] {
            shop.order(&format!("{phase}-{party}"));
            let current = shop.view();
            let victim = match party {
                "leader" => shop.cluster.leader(shop.via),
                "uploads" => 0,
                _ => 3,
            };
            shop.via = (victim + 1) % 3;

            start(&shop, &point, phase);
            shop.cluster.host_mut(victim).kill_daemon();
            shop.cluster.host_mut(victim).start();
            shop.cluster.wait_ready(shop.via, 4);
            release_holds(&shop);

            let status = wait_phase(&shop, None);
            println!("{party} killed while {phase}: {status}");
            if status["Error"].is_null() {
                assert_eq!(shop.view(), saved);
            }
            if !status["Undo"].is_null() {
                shop.restore("--yes --undo");
            }
            assert_eq!(shop.view(), current);
        }
    }
}

#[test]
fn a_cancelled_restore_restarts_the_project_as_it_was() {
    let shop = Shop::new(Cluster::formed(1, 0), "", "");
    shop.order("saved");
    let point = shop.back_up();
    shop.order("current");
    let current = shop.view();

    start(&shop, &point, "stopping");
    refused(
        &shop.attempt("project -p app rm --volumes --yes"),
        "is being restored",
    );
    wait_for(
        "the problem",
        || shop.attempt("status").stdout,
        |text| text.contains("stopped while it is restored"),
    );
    shop.restore("--cancel");
    release_holds(&shop);

    assert_eq!(shop.view(), current);
}

#[test]
fn a_restore_and_its_undo_switch_between_a_volume_and_its_replacement() {
    let shop = Shop::new(Cluster::formed(1, 0), "", "x-restore-points: all\n");
    shop.order("one");
    let path = shop.cluster.host(0).path("app/compose.yaml");
    fs::write(
        &path,
        fs::read_to_string(&path)
            .unwrap()
            .replace("rows:", "renamed:"),
    )
    .unwrap();
    let file = format!("deploy --yes -f {path}");
    accepting(shop.cluster.host(0), &file);
    shop.order("two");

    shop.restore("--yes");
    assert_eq!(shop.exec("db", "cat /data/last"), "one");
    shop.restore("--yes --undo");
    assert_eq!(shop.exec("db", "cat /data/last"), "two");
}
