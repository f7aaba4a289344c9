//! Requests that the recorded dockerd cannot judge, and the stricter checks for Shoal's own CLI.

use cluster_tests::{Cluster, Host};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn only_shoals_cli_is_told_about_an_unknown_event_filter() {
    let host = Host::local();
    let events = words("events --since 2h --until 1h --filter action=start");
    host.docker(&events);
    assert!(
        host.try_shoal(&events)
            .refusal("events")
            .contains("valid filters are")
    );
}

#[test]
fn an_unspecified_subnet_selects_only_a_size() {
    let host = Host::local();
    for driver in ["bridge", "overlay"] {
        host.shoal(&words(&format!(
            "network create -d {driver} --subnet 0.0.0.0/26 small-{driver}"
        )));
        let network = host.api("GET", &format!("/networks/small-{driver}"), None);
        let subnet = network["IPAM"]["Config"][0]["Subnet"].as_str().unwrap();
        assert!(
            subnet.ends_with("/26") && !subnet.starts_with("0."),
            "{subnet}"
        );
    }
}

#[test]
fn a_forced_cluster_refuses_settings_that_cannot_change() {
    let cluster = Cluster::formed(1, 0);
    let host = cluster.host(0);
    for flag in [
        "--default-addr-pool 10.9.0.0/16",
        "--data-path-port 5000",
        "--autolock=false",
    ] {
        let line = format!("swarm init --force-new-cluster {flag}");
        let error = host.try_shoal(&words(&line)).refusal(&line);
        assert!(error.contains("--force-new-cluster"), "{error}");
    }
    assert!(!host.log().contains("now the only manager"));
}
