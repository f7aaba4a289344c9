//! The page after an upgrade, a reboot, and the loss of a manager or the whole cluster.

use cluster_tests::{
    Cluster, Host, Pebble,
    line::{contains_all, shoal},
    wait_for,
};

use super::fixture::{Provider, Visitor, server};

#[test]
fn a_session_at_a_trusted_address_survives_the_loss_of_the_leader() {
    const NAME: &str = "shoal.example.com";
    let mut cluster = Cluster::formed(3, 1);
    let pebble = Pebble::start(cluster.client(), cluster.client_addr());
    pebble.point(NAME, &[cluster.addr(3)]);
    let provider = Provider::start(cluster.client(), &cluster.client_addr().to_string());
    let script = format!(
        "shoal router update {}; shoal team enable --no-check {NAME}; {}; shoal team add a@example.com --role admin",
        pebble.flags().join(" "),
        provider.command()
    );
    cluster.host_mut(1).operate(&script, &[]);
    cluster.client().wait_routed(
        cluster.addr(3),
        &[
            "--cacert",
            &pebble.root(),
            &format!("https://{NAME}/ui/style.css"),
        ],
    );
    let mut visitor =
        Visitor::at(cluster.client(), NAME, cluster.addr(3)).signed_in(&provider, "a@example.com");
    contains_all(&visitor.view("nodes"), &["node4"]);

    visitor.perform("action=add-member&target=c@example.com&role=read");
    let mut removed =
        Visitor::at(cluster.client(), NAME, cluster.addr(3)).signed_in(&provider, "c@example.com");

    let leader = cluster.leader(0);
    cluster.isolate(&[leader]);
    cluster.wait_new_leader((leader + 1) % 3, leader);
    for router in (0..4).filter(|node| *node != leader) {
        visitor.via = cluster.addr(router).to_string();
        wait_for(
            "the page",
            || visitor.view("nodes"),
            |page| page.contains("node4"),
        );
    }

    visitor.perform("action=remove-member&target=c@example.com");
    // The former leader still has the session, and must not serve it when it returns.
    cluster.heal();
    for router in 0..4 {
        removed.via = cluster.addr(router).to_string();
        wait_for(
            "the end of the session",
            || removed.view("nodes"),
            |page| page.contains("signed-out"),
        );
    }

    visitor.perform("action=add-member&target=b@example.com&role=read");
    visitor.signed_in(&provider, "b@example.com");
}

#[test]
fn a_recovered_cluster_has_the_team_but_none_of_its_logins() {
    let (mut lost, provider) = server();
    shoal(&lost, "team add a@example.com --role read");
    let before = Visitor::new(&lost).signed_in(&provider, "a@example.com");
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display();
    std::fs::create_dir(format!("{path}/target")).unwrap();
    shoal(
        &lost,
        &format!("backup init {path}/target --recovery-file {path}/key"),
    );
    shoal(&lost, "backup run");
    lost.stop_daemon();

    let host = Host::local();
    let provider = Provider::start(host.network(), "127.0.0.1");
    let key = std::fs::read_to_string(format!("{path}/key")).unwrap();
    let plan = host.api(
        "POST",
        "/swarm/recover",
        Some(&serde_json::json!({"RecoveryFile": key})),
    );
    contains_all(&plan.to_string(), &["can sign in again"]);
    let mut visitor = Visitor::new(&host);
    (visitor.dir, visitor.key) = (before.dir, before.key);
    wait_for(
        "the page",
        || visitor.view(""),
        |page| page.contains("signed-out"),
    );
    contains_all(
        &visitor.signed_in(&provider, "a@example.com").view(""),
        &["a@example.com"],
    );
}
