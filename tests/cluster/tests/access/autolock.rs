//! Autolock: a manager needs the unlock key after a restart.

use std::fs;

use cluster_tests::{Cluster, Host, Output, Role, Runbook, wait_for};

/// Reads a manager's key files.
fn keys_on_disk(host: &Host) -> (Vec<u8>, String) {
    let swarm = format!("{}/swarm", host.data_root());
    let of_state = fs::read(format!("{swarm}/raft.key")).unwrap_or_default();
    let of_certificate = fs::read_to_string(format!("{swarm}/certificates/node.key"));
    (of_state, of_certificate.unwrap_or_default())
}

fn is_locked_on_disk(host: &Host) -> bool {
    let (of_state, of_certificate) = keys_on_disk(host);
    of_state.starts_with(b"shoalock") && of_certificate.contains("LOCKED KEY")
}

fn is_open_on_disk(host: &Host) -> bool {
    let (of_state, of_certificate) = keys_on_disk(host);
    of_state.len() == 32 && of_certificate.contains("BEGIN PRIVATE KEY")
}

fn wait_on_disk(host: &Host, is_so: fn(&Host) -> bool) {
    wait_for("the keys on the disk", || is_so(host), |is_so| *is_so);
}

fn unlock_key(host: &Host) -> String {
    let key = host.docker(&["swarm", "unlock-key", "--quiet"]);
    key.trim().to_owned()
}

fn unlock(host: &Host, key: &str) -> Output {
    let socket = host.socket();
    let script = format!("echo {key} | docker --host {socket} swarm unlock 2>&1");
    let output = host
        .in_network("sh")
        .args(["-c", &script])
        .output()
        .unwrap();
    Output {
        status: output.status,
        stdout: String::new(),
        stderr: String::from_utf8_lossy(&output.stdout).into_owned(),
    }
}

fn state(host: &Host) -> String {
    let state = host.docker(&["info", "--format", "{{.Swarm.LocalNodeState}}"]);
    state.trim().to_owned()
}

fn restart(cluster: &mut Cluster, i: usize) {
    cluster.host_mut(i).kill_daemon();
    cluster.host_mut(i).start();
}

#[test]
fn a_single_node_is_locked_and_unlocked_as_documented() {
    let page = Runbook::read("docs/keys.md").unwrap();
    let heading = "Lock the managers";
    let mut host = Host::local();
    host.operate(page.block(heading, "on a manager"), &[]);
    let of_state = || keys_on_disk(&host).0;
    wait_for("the keys to be locked", of_state, |key| {
        key.starts_with(b"shoalock")
    });
    host.kill_daemon();
    host.start();
    assert_eq!(state(&host), "locked");
    host.operate(page.block(heading, "on a manager that was restarted"), &[]);
    assert_eq!(state(&host), "active");
    host.shoal(&["service", "ls"]);
}

mod cluster_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn a_restarted_manager_stays_locked_until_it_gets_the_unlock_key() {
        let mut cluster = Cluster::new(3);
        // With the default heartbeat, the node would be marked down if the steps before the unlock took four seconds.
        let said = cluster.init(0, &["--autolock", "--dispatcher-heartbeat=1m"]);
        let first = unlock_key(cluster.host(0));
        assert!(said.contains(&first), "{said}");
        assert!(is_locked_on_disk(cluster.host(0)));
        for i in 1..3 {
            cluster.join(i, Role::Manager, 0);
            wait_on_disk(cluster.host(i), is_locked_on_disk);
        }
        cluster.wait_ready(0, 3);
        cluster.host(0).shoal(&[
            "service",
            "create",
            "--detach",
            "--mode=global",
            "--name=web",
            "--publish=8080:80",
            "shoal/hello",
        ]);
        cluster.wait_running(0, "web", 3);
        let before = cluster.host(1).task_pids("web");

        restart(&mut cluster, 1);
        let host = cluster.host(1);
        assert_eq!(state(host), "locked");
        let said = host.try_docker(&["service", "ls"]).refusal("service ls");
        assert!(said.contains("needs to be unlocked"), "{said}");
        let said = host.try_docker(&["swarm", "leave"]).refusal("swarm leave");
        assert!(said.contains("encrypted and locked"), "{said}");
        let said = host.try_docker(&["swarm", "init"]).refusal("swarm init");
        assert!(said.contains("already part of a swarm"), "{said}");
        host.get(&cluster.url(1, 8080)).unwrap();

        // A manager that misses the rotation keeps its old key.
        cluster.host(0).docker(&["swarm", "unlock-key", "--rotate"]);
        let second = unlock_key(cluster.host(0));
        assert_ne!(first, second);
        let host = cluster.host(1);
        for wrong in [&second, "SWMKEY-1-x", "secret"] {
            let said = unlock(host, wrong).refusal("swarm unlock");
            assert!(said.contains("invalid key provided"), "{wrong}: {said}");
            assert_eq!(state(host), "locked");
        }
        let under_first = keys_on_disk(host).0;
        unlock(host, &first).success("swarm unlock");
        assert_eq!(state(host), "active");
        cluster.wait_ready(1, 3);
        assert_eq!(cluster.host(1).task_pids("web"), before);
        let said = unlock(cluster.host(1), &first).refusal("swarm unlock");
        assert!(said.contains("not locked"), "{said}");

        // After it reconnects, the manager switches to the new key.
        let of_state = || keys_on_disk(cluster.host(1)).0;
        wait_for("the new key to be used", of_state, |key| {
            *key != under_first
        });
        restart(&mut cluster, 1);
        unlock(cluster.host(1), &second).success("swarm unlock");
        cluster.wait_ready(1, 3);

        cluster
            .host(2)
            .docker(&["swarm", "update", "--autolock=false"]);
        for i in 0..3 {
            wait_on_disk(cluster.host(i), is_open_on_disk);
        }
        restart(&mut cluster, 2);
        cluster.wait_ready(2, 3);

        // A node can leave without the key.
        cluster.host(0).docker(&["swarm", "update", "--autolock"]);
        wait_on_disk(cluster.host(1), is_locked_on_disk);
        restart(&mut cluster, 1);
        cluster.host(1).docker(&["swarm", "leave", "--force"]);
        assert_eq!(state(cluster.host(1)), "inactive");
        assert_eq!(cluster.host(1).docker(&["ps", "--quiet"]), "");
    }
}
