//! Logs across nodes, through outages, and on a small disk.

use std::fs::{self, File};

use cluster_tests::{
    Cluster, Host, binary,
    line::{load_busybox, refused, shoal, try_shoal},
    wait_for,
};

use super::logs::{logs, service, wait_logged};

#[test]
fn logs_of_two_nodes_survive_restarts_and_reboots() {
    let mut cluster = Cluster::formed(1, 1);
    cluster.hosts().iter().for_each(load_busybox);
    let host = cluster.host(0);
    for (name, role) in [("a", "worker"), ("b", "manager"), ("c", "worker")] {
        let flags = format!("--constraint node.role=={role}");
        service(
            host,
            &format!("shop_{name}"),
            &flags,
            &format!("echo {name}; sleep 999"),
        );
        wait_logged(host, name);
    }
    assert_eq!(logs(host, "--tail all"), "a\nb\nc\n");
    assert_eq!(logs(host, "--tail 2"), "b\nc\n");

    let path = host.path("followed");
    let mut follower = host.in_network(binary());
    follower.args(["--host", &host.socket()]);
    follower.args("project -p shop logs -f --tail 1 --no-log-prefix".split(' '));
    let mut follower = follower
        .stdout(File::create(&path).unwrap())
        .spawn()
        .unwrap();
    let followed = || fs::read_to_string(&path).unwrap();
    wait_for("the tail", followed, |text| text == "c\n");

    let count = "i=0; while sleep 0.2; do echo $((i += 1)); done";
    service(host, "shop_count", "--constraint node.role==worker", count);
    wait_for("a new service", followed, |text| text.contains("2\n"));
    for node in [1, 0] {
        cluster.host_mut(node).kill_daemon();
        cluster.host_mut(node).start();
        let before = followed().lines().count();
        wait_for("more lines", followed, |text| {
            text.lines().count() > before + 5
        });
    }
    follower.kill().unwrap();
    follower.wait().unwrap();
    for (number, line) in followed().lines().enumerate().skip(1) {
        assert_eq!(line, number.to_string());
    }

    cluster.host_mut(1).cut_power();
    shoal(cluster.host(0), "service rm shop_a shop_c shop_count");
    let partial = try_shoal(cluster.host(0), "project -p shop logs");
    refused(&partial, "the logs of node node2 are missing");
    assert_eq!(partial.stdout, "b.1 | b\n");

    cluster.host_mut(1).boot();
    let containers = format!("{}/containers/containers", cluster.host(1).data_root());
    let remains = || fs::read_dir(&containers).unwrap().count();
    wait_for("the removal of the containers", remains, |count| {
        *count == 0
    });
    wait_logged(cluster.host(0), "c");
    assert_eq!(logs(cluster.host(0), "a b c"), "a\nb\nc\n");

    // A node that misses the stack's removal must not show its logs to the name's next owner.
    cluster.host_mut(1).cut_power();
    cluster.wait_status(0, 1, "Down");
    let removal = try_shoal(cluster.host(0), "project -p shop rm --volumes --yes");
    eprintln!("{removal:?}");
    service(cluster.host(0), "shop_a", "", "echo successor; sleep 999");
    cluster.host_mut(1).boot();
    wait_logged(cluster.host(0), "successor");
    assert_eq!(logs(cluster.host(0), "--tail all"), "successor\n");
}

#[test]
fn a_chatty_task_neither_fills_the_disk_nor_evicts_others() {
    let host = Host::new().unwrap().with_disk(300).unwrap();
    let host = host.with_args(&["--log-retention-size", "1m"]).into_local();
    shoal(&host, "swarm update --log-limit 0");
    load_busybox(&host);
    service(&host, "shop_quiet", "", "echo quiet; sleep 999");
    wait_logged(&host, "quiet");
    shoal(&host, "service rm shop_quiet");

    // Each zero takes six bytes in the file, so this is more than the disk holds.
    let script =
        r"echo first; yes $(printf %02000d 0) | head -n 26000 | tr 0 '\0'; echo last; sleep 999";
    service(&host, "shop_chatty", "", script);
    wait_logged(&host, "^last --since 20s");
    let words = logs(&host, "--grep ^[a-z]");
    assert!(
        words.starts_with("quiet\nfirst\nshoal: the disk is nearly full"),
        "{words}"
    );
    fs::write(format!("{}/room", host.data_root()), vec![1; 20 << 20]).unwrap();
    fs::remove_file(format!("{}/room", host.data_root())).unwrap();

    shoal(&host, "service rm shop_chatty");
    let words = || logs(&host, "--grep ^(quiet|first|last)");
    wait_for("the shortened log", words, |words| words == "quiet\nlast\n");
}
