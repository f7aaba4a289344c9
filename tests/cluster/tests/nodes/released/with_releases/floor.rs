//! A node, a client or a daemon of a release before 0.6.0 is refused, with the way to upgrade.

use std::path::Path;

use cluster_tests::{
    Cluster, Host, binary,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for,
};

use super::release;

/// Returns the error of the program `client`, which must fail.
fn refusal(host: &Host, client: &Path, line: &str) -> String {
    let mut command = host.in_network(client);
    command.args(["--host", &host.socket()]);
    let output = command.args(line.split(' ')).output().unwrap();
    assert!(!output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn release_0_5_0_is_refused_in_each_role() {
    let programs = tempfile::tempdir().unwrap();
    let released = release("0.5.0", programs.path());
    let cluster = Cluster::with_hosts(2, |i, mut host| {
        if i == 1 {
            host.set_binary(&released);
        }
        Ok(host)
    });
    cluster.init(0, &[]);
    let (new, old) = (cluster.host(0), cluster.host(1));

    contains_all(
        &refusal(new, &released, "service create -d shoal/hello"),
        &["client is older than release 0.6.0"],
    );
    assert_eq!(shoal(new, "service ls -q"), "");
    contains_all(
        &refusal(old, &binary(), "ps"),
        &["upgrade all nodes to 0.6.0"],
    );

    let token = shoal(new, "swarm join-token -q worker");
    let join = format!("swarm join --token {} {}", token.trim(), cluster.addr(0));
    refused(
        &try_shoal(old, &join),
        concat!("install Shoal ", env!("CARGO_PKG_VERSION")),
    );
    assert_eq!(shoal(new, "node ls -q").lines().count(), 1);
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn a_worker_of_release_0_5_0_is_refused_until_it_is_upgraded() {
    let programs = tempfile::tempdir().unwrap();
    let released = release("0.5.0", programs.path());
    let mut cluster = Cluster::with_hosts(2, |_, mut host| {
        host.set_binary(&released);
        Ok(host)
    });
    cluster.form(1);
    cluster.is_upgraded();
    let upgrade = |host: &mut Host| {
        host.stop_daemon();
        host.set_binary(&binary());
        host.start();
    };

    upgrade(cluster.host_mut(0));
    let error = || try_shoal(cluster.host(1), "info --format {{.Swarm.Error}}").stdout;
    wait_for("the refusal", error, |error| {
        error.contains(concat!("install Shoal ", env!("CARGO_PKG_VERSION")))
    });
    // The old node does not keep the others from deploying.
    shoal(
        cluster.host(0),
        "service create -d --name web --route http://a.test:80 --constraint node.role==manager shoal/hello",
    );
    cluster.wait_running(0, "web", 1);

    upgrade(cluster.host_mut(1));
    cluster.wait_ready(0, 2);
}
