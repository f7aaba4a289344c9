//! Nodes that send heartbeats, but whose disks do not work.

use cluster_tests::{
    Cluster, Host,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for,
};

const CREATE: &str = "service create -d --stop-grace-period 0s";

/// With one thread, as on the smallest servers, any write on the runtime would stop the daemon.
fn small(host: Host) -> Host {
    host.with_daemon_variable("TOKIO_WORKER_THREADS", "1")
        .with_volatile_disk(1)
        .unwrap()
}

fn problems(host: &Host) -> String {
    try_shoal(host, "status --format {{.Kind}}:{{.Message}}").stdout
}

#[track_caller]
fn wait_sick(host: &Host, cause: &str) {
    wait_for(
        cause,
        || problems(host),
        |text| {
            text.lines()
                .any(|line| line.starts_with("node_sick") && line.contains(cause))
        },
    );
}

#[test]
fn a_node_with_a_stalled_disk_keeps_routing_and_gives_up_new_tasks() {
    let cluster = Cluster::with_hosts(2, |_, host| Ok(small(host)));
    cluster.form(1);
    let (manager, worker) = (cluster.host(0), cluster.host(1));

    let _stall = worker.stall_disk().unwrap();
    shoal(
        manager,
        &format!("{CREATE} --name web --replicas 2 --route http://web.test:80 shoal/hello"),
    );
    cluster
        .client()
        .wait_routed(cluster.addr(1), &["http://web.test/"]);

    wait_sick(manager, "does not respond");
    wait_sick(worker, "does not respond");
    contains_all(&try_shoal(manager, "node ls").stderr, &["is sick"]);
    cluster.wait_running(0, "web", 2);
}

mod recovery_slow {
    use std::fs::{self, File};

    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn a_deployment_says_that_it_waits_for_a_stalled_disk() {
        let host = small(Host::new().unwrap()).into_local();
        let (file, log) = (host.path("compose.yaml"), host.path("deploy.log"));
        fs::write(&file, "services: {web: {image: shoal/hello}}").unwrap();

        let stall = host.stall_disk().unwrap();
        let mut command = host.in_network(cluster_tests::binary());
        command.args([
            "--host",
            &host.socket(),
            "deploy",
            "--yes",
            "-p",
            "shop",
            "-f",
            &file,
        ]);
        let mut deployment = command.stderr(File::create(&log).unwrap()).spawn().unwrap();
        let printed = || fs::read_to_string(&log).unwrap();
        wait_for("the cause", printed, |text| {
            text.contains("does not respond")
        });

        drop(stall);
        assert!(deployment.wait().unwrap().success(), "{}", printed());
    }

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn a_manager_reports_the_disk_error_that_ends_its_daemon() {
        for offset in [0, 1] {
            let mut cluster = Cluster::with_hosts(3, |_, host| Ok(small(host)));
            cluster.form(3);
            let broken = (cluster.leader(0) + offset) % 3;
            let other = cluster.host((broken + 1) % 3);

            cluster.host(broken).break_disk().unwrap();
            wait_sick(other, "stopped after a disk error");

            assert_eq!(cluster.host_mut(broken).wait_end(), Some(1));
            cluster.host_mut(broken).cut_power();
            cluster.host_mut(broken).boot();
        }
    }

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn updates_do_not_wait_for_a_task_on_a_stalled_disk() {
        let cluster = Cluster::with_hosts(2, |_, host| Ok(small(host)));
        cluster.form(1);
        let (manager, worker) = (cluster.host(0), cluster.host(1));
        let options =
            "--replicas 2 --update-order start-first --update-monitor 1s --stop-grace-period 1h";
        shoal(
            manager,
            &format!("service create -d --name web {options} shoal/hello"),
        );
        cluster.wait_running(0, "web", 2);

        let _stall = worker.stall_disk().unwrap();
        wait_sick(manager, "does not respond");
        for _ in 0..2 {
            let old: Vec<String> = cluster
                .tasks(0, "web")
                .into_iter()
                .map(|task| task.id)
                .collect();
            shoal(manager, "service update -d --force web");
            wait_for(
                "two new tasks",
                || cluster.running(0, "web"),
                |tasks| tasks.iter().filter(|task| !old.contains(&task.id)).count() == 2,
            );
        }
        wait_sick(worker, "does not respond");
    }

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn the_only_manager_reports_its_read_only_disk() {
        let mut host = small(Host::new().unwrap()).into_local();
        shoal(&host, &format!("{CREATE} --name web shoal/hello"));
        host.wait_running("web", 1);

        host.break_disk().unwrap();
        wait_sick(&host, "cannot be written to");
        refused(
            &try_shoal(&host, "service rm web"),
            "repair its file system",
        );
        contains_all(
            &try_shoal(&host, "doctor").stdout,
            &["cannot be written to"],
        );

        host.cut_power();
        host.boot();
        host.wait_running("web", 1);
        wait_for("the recovery", || problems(&host), String::is_empty);
    }

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn the_only_manager_reports_its_stalled_disk_and_recovers() {
        let host = small(Host::new().unwrap()).into_local();
        let stall = host.stall_disk().unwrap();
        wait_sick(&host, "does not respond");

        drop(stall);
        shoal(&host, &format!("{CREATE} --name web shoal/hello"));
        host.wait_running("web", 1);
        wait_for("the recovery", || problems(&host), String::is_empty);
    }
}
