//! `/metrics`, `/health`, and the files in `deploy/monitoring`.

use std::{fs, net::Ipv4Addr};

use cluster_tests::{
    Cluster, Host, Prometheus, another_build,
    line::{contains_all, shoal, try_shoal},
    wait_for,
};
use serde_json::Value;

const CREATE: &str = "service create -d --stop-grace-period 0s";
const WEB: &[&str] = &["--insecure", "https://web.test/"];
const SUCCESSES: &str =
    r#"shoal_route_requests_total{service="web",host="web.test",path="/",code="2xx"}"#;

/// Reads a file of the repository.
fn read(path: &str) -> String {
    fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn get(host: &Host, path: &str) -> Result<String, String> {
    host.get(&format!("http://127.0.0.1:9323{path}"))
}

/// Returns the value of a series, as text.
fn value(host: &Host, series: &str) -> Option<String> {
    let metrics = get(host, "/metrics").unwrap();
    let mut lines = metrics.lines();
    lines.find_map(|line| Some(line.strip_prefix(series)?.strip_prefix(' ')?.to_owned()))
}

#[test]
fn prometheus_collects_all_dashboard_metrics_from_the_cluster() {
    let flags = ["--metrics-addr", ":9323", "--usage-interval", "1"];
    let mut cluster = Cluster::with_hosts(3, |_, host| Ok(host.with_args(&flags)));
    cluster.form(2);
    let manager = cluster.host(0);
    let config = read("deploy/monitoring/prometheus.yml");
    let prometheus = Prometheus::start(manager, &config).unwrap();
    let web = "--name web --replicas 2 --limit-cpu 0.2 --limit-memory 64m --label shoal.route=web.test:80";
    let broken = "--name broken --restart-delay 0s --restart-max-attempts 3 --entrypoint /missing";
    let job = "--name job --mode replicated-job --schedule @daily";
    for options in [web, broken, job] {
        shoal(manager, &format!("{CREATE} {options} shoal/hello"));
    }
    cluster.wait_running(0, "web", 2);
    let request_on_all_nodes = || {
        for i in 0..cluster.len() {
            cluster.client().wait_routed(cluster.addr(i), WEB);
        }
    };
    request_on_all_nodes();
    prometheus.wait_values(r#"count(up{instance=~"node[123]"} == 1) == 3"#);
    prometheus.wait_values(&format!("sum({SUCCESSES}) == 3"));
    prometheus.wait_values(r#"count(container_memory_working_set_bytes{name=~"web.*"}) == 2"#);
    // A rate needs a change between two scrapes, and an idle task accumulates no CPU periods.
    let periods = || {
        request_on_all_nodes();
        prometheus.wait_values(r#"sum(rate(container_cpu_cfs_periods_total{name=~"web.*"}[5m]))"#)
    };
    wait_for("CPU periods", periods, |rates| rates[0] > 0.0);
    for query in [
        "sum(shoal_healthy) == 3",
        "sum(shoal_node_ready) == 3",
        "count(shoal_raft_term) == 2",
        "sum(shoal_raft_is_leader) == 1",
        r#"sum(shoal_service_replicas_running{service="web"}) == 2"#,
        r#"shoal_service_last_failure_timestamp_seconds{service="broken"} > time() - 600"#,
        r#"shoal_problems{kind="crash_loop"} == 1"#,
        r#"shoal_api_requests_total{method="POST",path="/services/create",code="201"} == 3"#,
    ] {
        prometheus.wait_values(query);
    }

    let dashboard = read("deploy/monitoring/grafana-dashboard.json");
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    // `storage::protect_status` checks the last row, which needs a protected volume.
    let panels = panels.take_while(|panel| panel["title"] != "Volumes");
    for panel in panels.filter(|panel| panel["type"] != "row") {
        for target in panel["targets"].as_array().unwrap() {
            let query = target["expr"].as_str().unwrap();
            let query = query.replace("$__rate_interval", "5m");
            prometheus.wait_values(&query.replace("$service", ".+"));
        }
    }
    drop(prometheus);

    // cAdvisor's names break some of promtool's rules for names.
    let leader = cluster.leader(0);
    let metrics = get(cluster.host(leader), "/metrics").unwrap();
    let is_own = |line: &&str| {
        let name = line
            .trim_start_matches("# HELP ")
            .trim_start_matches("# TYPE ");
        name.starts_with("shoal_") || name.starts_with("process_")
    };
    let own: Vec<&str> = metrics.lines().filter(is_own).collect();
    let checked = Prometheus::check(&(own.join("\n") + "\n"), manager.dir());
    checked.unwrap().success("promtool");
    let names = own
        .iter()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let mut exported: Vec<&str> = names.collect();
    let manual = read("docs/server-reference.md");
    let rows = manual
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let mut documented: Vec<&str> = rows.filter(is_own).collect();
    // `storage::protect` checks the series that need a protected volume.
    documented
        .retain(|name| !name.starts_with("shoal_volume_") && !name.starts_with("shoal_backup_"));
    exported.sort_unstable();
    documented.sort_unstable();
    assert_eq!(exported, documented);

    // With only one of its two managers, the cluster has no quorum.
    cluster.host_mut(leader).kill_daemon();
    for i in [1 - leader, 2] {
        let health = || get(cluster.host(i), "/health").err().unwrap_or_default();
        wait_for("status 503", health, |error| error.contains("error: 503"));
        let gauge = || value(cluster.host(i), "shoal_healthy");
        wait_for("the gauge", gauge, |gauge| gauge.as_deref() == Some("0"));
    }
}

#[test]
fn the_router_keeps_its_request_counters_when_the_daemon_restarts() {
    let flags = ["--metrics-addr", "localhost:9323"];
    let mut host = Host::new().unwrap().with_args(&flags).into_local();
    assert_eq!(get(&host, "/health").unwrap(), "OK\n");
    for path in ["/info", "/v1.51/swarm", "/containers/json", "/_ping"] {
        contains_all(&get(&host, path).unwrap_err(), &["404"]);
    }
    host.api("GET", "/metrics", None);
    let invalid = try_shoal(&host, "daemon --validate --metrics-addr 9323");
    contains_all(
        &invalid.refusal("a bare port"),
        &["metrics-addr", "IP:PORT"],
    );

    let web = "--name web --label shoal.route=web.test:80";
    shoal(&host, &format!("{CREATE} {web} shoal/hello"));
    host.network().wait_routed(Ipv4Addr::LOCALHOST, WEB);
    let wait_count = |host: &Host, expected: &str| {
        let count = || value(host, SUCCESSES);
        wait_for("the count", count, |count| {
            count.as_deref() == Some(expected)
        });
    };
    wait_count(&host, "1");

    host.kill_daemon();
    host.network().wait_routed(Ipv4Addr::LOCALHOST, WEB);
    host.start();
    wait_count(&host, "2");

    // An upgrade replaces the worker, and the new one counts from zero.
    host.stop_daemon();
    let upgraded = another_build(host.dir()).unwrap();
    host.set_binary(&upgraded);
    host.start();
    wait_count(&host, "0");
    host.network().wait_routed(Ipv4Addr::LOCALHOST, WEB);
    wait_count(&host, "1");
}
