//! The router's settings and the URL check while a node runs release 0.3.0.

use cluster_tests::{
    Cluster,
    line::{refused, shoal, try_shoal},
};

use super::release;

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn load_balancer_settings_require_a_fully_upgraded_cluster() {
    let programs = tempfile::tempdir().unwrap();
    let released = release("0.3.0", programs.path());
    let cluster = Cluster::with_hosts(2, |i, mut host| {
        if i == 1 {
            host.set_binary(&released);
        }
        Ok(host)
    });
    cluster.form(1);
    let manager = cluster.host(0);

    refused(
        &try_shoal(manager, "router update --health-path /up"),
        "node2",
    );
    assert!(!shoal(manager, "router inspect").contains("CheckToken"));

    // The older node could not parse this size if it became the leader.
    let create = "service create -d --route http://big.test:80,body=1.5m shoal/hello";
    refused(&try_shoal(manager, create), "node2");

    shoal(manager, "router update --access-log");
    crate::routing::acme::create_web(manager, "web.test:80");
    cluster
        .client()
        .wait_routed(cluster.addr(1), &["--insecure", "https://web.test/"]);
}
