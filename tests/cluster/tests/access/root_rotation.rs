//! `swarm ca --rotate`, through both CLIs.

use std::{fs, process::Command};

use cluster_tests::{
    Cluster, Host, Role, Runbook,
    line::{docker, refused, shoal, try_docker, try_shoal},
    wait_for,
};

const IN_PROGRESS: &str = "info --format {{.Swarm.Cluster.RootRotationInProgress}}";

fn saved_roots(host: &Host) -> String {
    fs::read_to_string(format!("{}/swarm/certificates/ca.crt", host.data_root())).unwrap()
}

/// Creates `NAME.key` with the openssl command `generate`, and a root certificate `NAME.pem`.
fn create_root(host: &Host, name: &str, generate: &str, days: u32) {
    let script = format!(
        "openssl {generate} >{name}.key && openssl req -x509 -key {name}.key -days {days} -subj /O=Example/CN={name} \
         -addext basicConstraints=critical,CA:TRUE -config /dev/null -out {name}.pem"
    );
    let mut sh = Command::new("sh");
    let output = sh.args(["-c", &script]).current_dir(host.dir()).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn ca_rotation_validates_a_custom_ca() {
    let cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    create_root(host, "ec", "ecparam -name prime256v1 -genkey", 800);
    create_root(host, "rsa", "genrsa -traditional 2048", 800);
    create_root(host, "short", "genpkey -algorithm ed25519", 30);
    let rotate = |certificate: &str, key: &str| {
        let (certificate, key) = (host.path(certificate), host.path(key));
        format!("swarm ca --rotate --quiet --ca-cert {certificate}.pem --ca-key {key}.key")
    };
    let version = || host.api("GET", "/swarm", None)["Version"].clone();
    let before = version();
    refused(&try_shoal(host, &rotate("ec", "rsa")), "does not match");
    refused(
        &try_docker(host, &rotate("short", "short")),
        "one more year",
    );
    assert_eq!(version(), before);

    for (name, cli) in [("ec", docker as fn(&Host, &str) -> String), ("rsa", shoal)] {
        let root = fs::read_to_string(host.path(&format!("{name}.pem"))).unwrap();
        assert_eq!(cli(host, &rotate(name, name)), "");
        assert_eq!(cli(host, "swarm ca"), root);
        assert_eq!(saved_roots(cluster.host(1)), root);
    }
    // Submitting the current root again starts no rotation, and neither does changing an unrelated
    // setting.
    let token = cluster.token(0, Role::Worker);
    shoal(host, &rotate("rsa", "rsa"));
    docker(host, "swarm update --task-history-limit 3");
    assert_eq!(shoal(host, IN_PROGRESS), "false\n");
    assert_eq!(cluster.token(0, Role::Worker), token);
    let swarm = host.api("GET", "/swarm", None).to_string();
    assert!(!(swarm + &host.log()).contains("PRIVATE KEY"));
}

#[test]
fn a_local_swarm_cannot_rotate_its_ca() {
    refused(&try_shoal(&Host::local(), "swarm ca --rotate"), "--local");
}

mod absent_node_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn ca_rotation_finishes_only_after_an_offline_node_returns() {
        let mut cluster = Cluster::new(4);
        cluster.init(0, &[]);
        cluster.join(1, Role::Manager, 0);
        cluster.join(2, Role::Worker, 0);
        cluster.wait_ready(0, 3);
        let create = "service create --detach --name hello --mode global shoal/hello";
        shoal(cluster.host(0), create);
        let pids = |cluster: &Cluster| -> Vec<_> {
            let tasks = cluster.wait_running(0, "hello", 3).into_iter();
            tasks.map(|task| task.pid).collect()
        };
        let before = pids(&cluster);
        let old_root = saved_roots(cluster.host(0));
        let old_token = cluster.token(0, Role::Worker);

        cluster.host_mut(2).stop_daemon();
        docker(cluster.host(1), "swarm ca --rotate --detach");
        wait_for(
            "a second rotation to be refused because of node3 alone",
            || try_shoal(cluster.host(0), "swarm ca --rotate --detach").stderr,
            |error| error.contains("node3") && !error.contains("node1") && !error.contains("node2"),
        );
        let new_root = shoal(cluster.host(0), "swarm ca");
        assert_eq!(saved_roots(cluster.host(1)), old_root.clone() + &new_root);
        let status = "node ls --filter name=node3 --format {{.TLSStatus}}";
        assert_eq!(docker(cluster.host(0), status), "Needs Rotation\n");

        // The phase and both roots survive a crash.
        cluster.host_mut(0).kill_daemon();
        cluster.host_mut(0).start();
        cluster.host_mut(2).start();
        wait_for(
            "the end of the rotation",
            || try_shoal(cluster.host(0), IN_PROGRESS).stdout,
            |text| text == "false\n",
        );
        for host in &cluster.hosts()[..3] {
            assert_eq!(saved_roots(host), new_root);
        }
        cluster.wait_ready(0, 3);
        assert_eq!(docker(cluster.host(0), status), "Ready\n");
        assert_eq!(pids(&cluster), before);

        let joined = cluster.try_join(3, &old_token, &cluster.cluster_addr(0));
        refused(&joined, "does not match fingerprint");
        cluster.join(3, Role::Worker, 0);

        // The manual's command waits, and prints the next root.
        let page = Runbook::read("docs/keys.md").unwrap();
        let script = page.block("Rotate the root certificate", "on a manager");
        let printed = cluster.host_mut(1).operate(script, &[]);
        let third_root = saved_roots(cluster.host(3));
        assert!(printed.ends_with(&third_root), "{printed}");
        assert!(third_root != new_root && third_root != old_root);
    }
}
