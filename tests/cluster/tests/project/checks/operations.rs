//! Tests the response of each operation to a lost or unobserved fact.

use std::{
    io::{BufRead as _, BufReader},
    process::Stdio,
};

use cluster_tests::{
    Cluster, Host,
    line::{contains_all, refused, shoal, try_shoal},
    send,
};
use nix::sys::signal::Signal;

use super::{
    BROKEN, LOST_PAGE, SITE, await_check, await_facts, await_status, build, build_images, deploy,
    run, with_images,
};

/// Deploys a shop whose page fails unless the shell command `condition` succeeds.
fn shop_that_needs(condition: &str) -> Host {
    let host = with_images(Host::local());
    let page = format!("{condition} >/dev/null 2>&1 || CODE=500");
    build(
        &host,
        "site:1",
        &SITE.replace("echo >>/tmp/requests", &page),
    );
    deploy(&host, &[], "--safe").success("deploy");
    await_facts(&host);
    host
}

#[test]
fn scaling_that_breaks_a_page_is_undone() {
    let host = &shop_that_needs("timeout 3 nc db 5432 -e true");
    let output = try_shoal(host, "project -p shop scale --safe db=0");
    refused(&output, LOST_PAGE);
    refused(&output, "previous number of replicas");

    contains_all(&run(host, "project check"), &["answers 200", "port 5432"]);
}

#[test]
fn a_restored_volume_must_serve_the_pages() {
    let host = &with_images(Host::local());
    let page = "[ -e /uploads/old-password ] && CODE=500";
    build(host, "site:1", &SITE.replace("echo >>/tmp/requests", page));
    deploy(
        host,
        &[("uploads: ,", "uploads: {x-protect: true},")],
        "--yes",
    )
    .success("deploy");
    await_facts(host);

    shoal(host, "volume snapshot create shop_uploads good");
    run(host, "project exec web touch /uploads/old-password");
    shoal(host, "volume snapshot create shop_uploads bad");
    run(host, "project exec web rm /uploads/old-password");

    let restored = try_shoal(host, "volume restore shop_uploads --from bad");
    refused(&restored, "shop_uploads was restored, but");
    refused(&restored, LOST_PAGE);
    shoal(host, "volume restore shop_uploads --from good");
    contains_all(&run(host, "project check"), &["answers 200"]);
}

#[test]
fn a_volume_moves_back_if_its_page_fails_on_the_new_node() {
    let cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    build_images(host);
    let page = "[ $NODE = node1 ] || CODE=500";
    build(host, "site:1", &SITE.replace("echo >>/tmp/requests", page));
    shoal(host, "node update --availability pause node2");
    deploy(
        host,
        &[("API_KEY: first-key", "NODE: '{{.Node.Hostname}}'")],
        "--yes",
    )
    .success("deploy");
    await_facts(host);
    shoal(host, "node update --availability active node2");

    host.shoal(&[
        "exec",
        "shop_web.1",
        "sh",
        "-c",
        "echo row >/www/shop.sqlite",
    ]);
    for line in [
        "volume move shop_uploads node2",
        "node retire --yes --force node1",
    ] {
        refused(&try_shoal(host, line), "would lose the database");
    }
    run(host, "project exec web rm /www/shop.sqlite");

    let moved = try_shoal(host, "volume move --yes shop_uploads node2");
    refused(&moved, LOST_PAGE);
    refused(&moved, "is back on node1 with all writes");
}

#[test]
fn a_renamed_project_must_serve_the_pages_of_its_old_name() {
    let host = &shop_that_needs("timeout 3 nc shop_db 5432 -e true");
    let file = host.path("compose.yaml");
    let renamed = try_shoal(host, &format!("project -f {file} rename --yes store"));
    refused(&renamed, LOST_PAGE);
    refused(&renamed, "rename --undo store");
    await_status(host, LOST_PAGE);

    run(host, "project rename --safe --undo store");
    contains_all(&run(host, "project check"), &["answers 200"]);
    await_status(host, "");
}

#[test]
fn a_release_whose_predecessor_fails_on_its_data_is_reported() {
    let host = &shop_that_needs("test ! -e /uploads/migrated");
    build(
        host,
        "site:2",
        &format!("{SITE}\nCMD touch /uploads/migrated; exec httpd -f -h /www"),
    );

    let settings = ("name: shop", "name: shop\nx-rehearse: {monitor: 1s}");
    deploy(host, &[settings, ("site:1", "site:2")], "--safe").success("deploy");
    await_status(host, "rollback_unsafe:");
}

#[test]
fn a_page_that_has_never_worked_fails_the_check() {
    let host = &with_images(Host::local());
    deploy(host, &[BROKEN], "--safe").success("deploy");
    refused(
        &await_check(host, "answers 500"),
        "http://shop.test answers 500",
    );
}

#[test]
fn an_interruption_does_not_get_a_broken_release_past_its_checks() {
    let host = &super::shop();
    let broken = [("'200'", "'500'")];
    deploy(host, &broken, "--plan").success("deploy");

    let mut command = host.in_network(cluster_tests::binary());
    command.args([
        "-H",
        &host.socket(),
        "deploy",
        "--safe",
        "-f",
        &host.path("compose.yaml"),
    ]);
    let mut client = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(client.stderr.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("checks: waiting")));
    send(client.id(), Signal::SIGTERM);
    client.wait().unwrap();
    await_status(host, LOST_PAGE);

    refused(
        &deploy(host, &broken, "--safe"),
        "rolled back to deployment 1",
    );
    contains_all(&run(host, "project check"), &["answers 200"]);
    await_status(host, "");
}

#[test]
fn a_rehearsal_requests_no_page_of_a_service_without_checks() {
    let host = &with_images(Host::local());
    let settings = ("name: shop", "name: shop\nx-rehearse: {monitor: 1s}");
    let label = (
        "image: site:1",
        "image: site:1\n    labels: {shoal.checks: 'false'}",
    );
    deploy(host, &[label], "--safe").success("deploy");

    deploy(host, &[settings, label, BROKEN], "--rehearse=only").success("the rehearsal");
}

mod nodes_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn a_safe_change_does_not_succeed_while_a_node_gives_no_evidence() {
        let cluster = Cluster::new(2);
        cluster.init(0, &["--dispatcher-heartbeat", "2m"]);
        cluster.join(1, cluster_tests::Role::Worker, 0);
        let host = cluster.host(0);
        build_images(host);
        let places = [
            (
                "image: store:1",
                "image: store:1\n    deploy: {placement: {constraints: [node.role==worker]}}",
            ),
            (
                "image: site:1",
                "image: site:1\n    deploy: {placement: {constraints: [node.role==manager]}}",
            ),
        ];
        deploy(host, &places, "--safe").success("deploy");

        send(cluster.host(1).daemon_pid(), Signal::SIGSTOP);
        let output = try_shoal(host, "project -p shop scale --safe web=1");
        send(cluster.host(1).daemon_pid(), Signal::SIGCONT);

        refused(&output, "a node did not answer for shop_db");
        shoal(host, "project -p shop scale --safe web=1");
    }
}
