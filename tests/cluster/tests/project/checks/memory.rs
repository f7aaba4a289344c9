//! Tests the storage and lifetime of the facts of a project.

use cluster_tests::{
    Host,
    line::{refused, shoal},
    wait_for,
};
use serde_json::json;

use super::{
    LOST_DATA, LOST_PAGE, SITE, await_facts, await_status, build, deploy, run, shop, with_images,
};

#[test]
fn the_facts_are_stored_before_a_deployment_returns() {
    let host = &with_images(Host::local());
    let health = (
        "image: site:1",
        "image: site:1\n    healthcheck: {test: 'netstat -ltn | grep :80', interval: 200ms, retries: 300}",
    );
    deploy(host, &[health], "--safe").success("deploy");

    shoal(host, "service update -d --env-add CODE=500 shop_web");
    await_status(host, LOST_PAGE);
}

#[test]
fn a_volume_remembers_its_writer_after_the_project_is_removed() {
    let host = &shop();
    build(host, "store:2", "WORKDIR /store\nVOLUME /store\nENV NEW=1");
    run(host, "project rm --yes");

    refused(
        &deploy(host, &[("data:/store", "other:/store")], "--safe"),
        "--accept detach:shop_data",
    );
    refused(
        &deploy(host, &[("store:1", "store:2")], "--safe"),
        "--accept upgrade:shop_db",
    );
    refused(
        &deploy(host, &[("PLACE: rows", "PLACE: new")], "--safe"),
        LOST_DATA,
    );
    assert_eq!(shoal(host, "service ls -q"), "");
    deploy(host, &[], "--safe").success("deploy");
}

#[test]
fn a_check_without_news_writes_nothing() {
    let host = Host::new()
        .unwrap()
        .with_args(&["--metrics-addr", "127.0.0.1:9323"]);
    let host = &with_images(host.into_local());
    deploy(host, &[], "--safe").success("deploy");

    let index = || {
        let metrics = host.get("http://127.0.0.1:9323/metrics").unwrap();
        metrics
            .lines()
            .find(|line| line.starts_with("shoal_raft_last_index"))
            .unwrap()
            .to_owned()
    };
    let request = json!({"Pages": true, "Learn": true, "Confirm": true});
    let check = || {
        let before = index();
        let checks = host.api("POST", "/swarm/stacks/shop/checks", Some(&request));
        assert_eq!(checks["Services"][0]["Name"], "shop_db");
        (before, index())
    };

    // The node may still be reporting its new volumes.
    wait_for("a check without a write", check, |(before, after)| {
        before == after
    });
}

#[test]
fn the_directory_of_a_request_is_not_remembered_as_data() {
    let host = &with_images(Host::local());
    // The request's handler enters the volume, and keeps a socket open there.
    let handler = "COPY --chmod=755 <<END /www/cgi-bin/slow\n#!/bin/sh\ncd /uploads; exec httpd -f -p 81\nEND";
    build(host, "site:1", &format!("{SITE}\n{handler}"));
    deploy(host, &[], "--safe").success("deploy");
    await_facts(host);
    shoal(
        host,
        "exec -d shop_web wget -O- http://127.0.0.1/cgi-bin/slow",
    );

    let facts = wait_for(
        "the handler",
        || run(host, "project check"),
        |text| text.contains("port 81"),
    );
    assert!(!facts.contains("open in /uploads"), "{facts}");
    run(host, "project restart --safe web");
}
