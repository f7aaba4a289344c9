//! Sampled usage, `shoal stats`, the container metrics, and autoscaling.

use std::fs;

use cluster_tests::{
    Cluster, Host, busybox_tar,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};
use serde_json::Value;

const CREATE: &str = "service create -d --stop-grace-period 0s";
const FLAGS: &[&str] = &["--usage-interval", "1"];
/// Uses all the CPU time that its limit allows.
const SPIN: &str = "while :; do :; done";

fn create(host: &Host, options: &str, script: &str) {
    let line = format!("{CREATE} {options} busybox:1 sh -c");
    let words: Vec<&str> = line.split(' ').chain([script]).collect();
    host.shoal(&words);
}

fn local() -> Host {
    Host::new().unwrap().with_args(FLAGS).into_local()
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or(0.0)
}

fn points(history: &Value) -> &[Value] {
    history["Points"].as_array().unwrap()
}

#[track_caller]
fn wait_replicas(host: &Host, service: &str, expected: &str) {
    let line = format!("service ls --filter name={service} --format {{{{.Replicas}}}}");
    wait_for(
        expected,
        || shoal(host, &line),
        |shown| shown.trim() == expected,
    );
}

#[test]
fn a_manager_shows_the_resource_usage_of_tasks_on_all_nodes() {
    let flags = [
        FLAGS,
        &["--metrics-addr", ":9323", "--metrics-label", "team"],
    ]
    .concat();
    let cluster = Cluster::with_hosts(2, |_, host| Ok(host.with_args(&flags)));
    cluster.form(1);
    cluster.import("busybox:1", busybox_tar);
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    let options = "--name spin --mode global --limit-cpu 0.02 --limit-memory 32m \
                   --container-label team=shop --container-label private=1";
    create(manager, options, SPIN);

    let is_throttled = |usage: &Value| number(&usage["Throttled"]) > 0.5;
    let usage = wait_for(
        "both tasks to be throttled",
        || manager.api("GET", "/services/spin/usage", None),
        |usage| (0..2).all(|i| is_throttled(&usage["Tasks"][i]["Usage"])),
    );
    let mut tasks = usage["Tasks"].as_array().unwrap().iter();
    let remote = tasks.find(|task| task["Node"] == "node2").unwrap();
    assert_eq!(remote["CPULimit"], 0.02);
    assert_eq!(remote["MemoryLimitBytes"], 32 << 20);
    assert!(number(&remote["Usage"]["MemoryBytes"]) > 0.0, "{remote}");
    let container = remote["ContainerID"].as_str().unwrap();

    let history = wait_for(
        "a point that sums both tasks",
        || manager.api("GET", "/services/spin/history", None),
        |history| {
            let mut points = points(history).iter();
            points.any(|p| {
                p["Containers"] == 2 && (0.02..0.06).contains(&number(&p["Usage"]["CPUs"]))
            })
        },
    );
    assert_eq!(history["StepSeconds"], 1);
    assert!(history["MissingNodes"].is_null(), "{history}");
    let day = manager.api("GET", "/services/spin/history?period=day", None);
    assert_eq!(day["StepSeconds"], 30);

    let table = wait_for(
        "a throttled task in the table",
        || shoal(manager, "stats --no-stream spin"),
        |table| table.contains(" 100% "),
    );
    contains_all(
        &table,
        &["THROTTLED", "spin.node1", "spin.node2", "/ 32MiB"],
    );
    // A format prints one row per argument, as in earlier releases, unless all tasks are requested.
    let rows = |flags: &str| shoal(manager, &format!("stats --no-stream {flags} spin"));
    assert_eq!(rows("--format {{.PIDs}}"), "1\n");
    assert_eq!(rows("--all --format {{.Node}}"), "node1\nnode2\n");
    let counts = shoal(
        manager,
        "stats --history hour --format {{.Containers}} spin",
    );
    assert!(counts.lines().any(|count| count == "2"), "{counts}");
    refused(&try_shoal(manager, "stats --history hour"), "exactly one");

    let metrics = worker.get("http://127.0.0.1:9323/metrics").unwrap();
    let own = format!("id=\"/docker/{container}\"");
    let series = |name: &str| {
        let prefix = format!("{name}{{");
        let mut lines = metrics.lines();
        let found = lines.find(|line| line.starts_with(&prefix) && line.contains(&own));
        found.unwrap_or_else(|| panic!("{name} is not in:\n{metrics}"))
    };
    let labels = [
        "cpu=\"total\"",
        "image=\"busybox:1",
        "name=\"spin.",
        "container_label_com_docker_swarm_service_name=\"spin\"",
        "container_label_team=\"shop\"",
    ];
    contains_all(series("container_cpu_usage_seconds_total"), &labels);
    assert!(series("container_spec_cpu_quota").ends_with("} 2000"));
    assert!(series("container_spec_memory_limit_bytes").ends_with("} 33554432"));
    assert!(!series("container_cpu_cfs_throttled_periods_total").ends_with("} 0"));
    assert!(!metrics.contains("container_label_private"));
    contains_all(
        &metrics,
        &[
            "container_memory_working_set_bytes{id=\"/\"} ",
            "\nmachine_cpu_cores ",
        ],
    );

    // The history of a container outlives its process, and the manager forwards the request to its node.
    shoal(worker, &format!("kill {container}"));
    shoal(worker, &format!("wait {container}"));
    let task = format!(
        "{}.{}",
        remote["Name"].as_str().unwrap(),
        remote["ID"].as_str().unwrap()
    );
    contains_all(
        &shoal(manager, &format!("stats --history hour {task}")),
        &["MEM USAGE", "iB"],
    );
    let history = manager.api("GET", &format!("/containers/{container}/history"), None);
    assert!(
        points(&history)
            .iter()
            .any(|point| is_throttled(&point["Usage"])),
        "{history}"
    );
}

#[test]
fn autoscaling_does_not_change_the_service_spec() {
    let host = local();
    load_busybox(&host);
    let load = host.path("load");
    fs::create_dir(&load).unwrap();
    let options = format!(
        "--name web --limit-cpu 0.05 --autoscale max=3,cpu=40,down-delay=1s --mount type=bind,src={load},dst=/load"
    );
    create(
        &host,
        &options,
        "while [ ! -e /load/over ]; do :; done; exec sleep 1000",
    );
    wait_replicas(&host, "web", "3/3 (auto 1-3)");
    let service = host.api("GET", "/services/web", None);
    assert_eq!(service["Spec"]["Mode"]["Replicated"]["Replicas"], 1);
    assert!(service["PreviousSpec"].is_null(), "{service}");
    let pretty = shoal(&host, "service inspect --pretty web");
    contains_all(
        &pretty,
        &["Replicas:\t3", "1 to 3 replicas, at 40% CPU per task"],
    );

    // An update keeps the autoscaled replica count. The command must finish even though the spec
    // has a different count.
    shoal(
        &host,
        "service update --update-monitor 100ms --label-add a=b web",
    );
    assert_eq!(
        host.api("GET", "/services/web", None)["Autoscale"]["Replicas"],
        3
    );

    shoal(&host, "service rollback -d web");
    wait_replicas(&host, "web", "3/3 (auto 1-3)");
    let events = shoal(&host, "events --since 1 --until 0s --filter type=service");
    assert!(events.contains("replicas.old=1"), "{events}");

    fs::write(format!("{load}/over"), "").unwrap();
    wait_replicas(&host, "web", "1/1 (auto 1-3)");
    shoal(&host, "service scale -d web=0");
    wait_replicas(&host, "web", "0/0 (auto 1-3)");
    shoal(&host, "service update -d --autoscale off --replicas 2 web");
    wait_replicas(&host, "web", "2/2");
}

#[test]
fn a_service_autoscales_with_its_request_rate() {
    let host = local();
    let file = host.path("stack.yml");
    let stack = "services:
  web:
    image: shoal/hello
    stop_grace_period: 0s
    x-routes: ['http://web.test:80']
    deploy:
      labels:
        shoal.autoscale: max=2,requests=1,down-delay=1s
";
    fs::write(&file, stack).unwrap();
    shoal(
        &host,
        &format!("stack deploy --detach --resolve-image never -c {file} shop"),
    );
    let (router, url) = (std::net::Ipv4Addr::LOCALHOST, "http://web.test/");
    host.network().wait_routed(router, &[url]);
    let busy = || {
        host.network().curl_via(router, &[url; 10]);
        host.api("GET", "/services/shop_web", None)["Autoscale"].clone()
    };
    wait_for("a second replica", busy, |status| status["Replicas"] == 2);
    wait_replicas(&host, "shop_web", "1/1 (auto 1-2)");
}

#[test]
fn invalid_autoscaling_settings_are_refused() {
    let host = Host::local();
    for (options, message) in [
        ("--autoscale max=3,memory=5", "unknown option \"memory\""),
        (
            "--autoscale max=3,cpu=50",
            "set --reserve-cpu or --limit-cpu",
        ),
        (
            "--autoscale max=3,cpu=150 --limit-cpu 1",
            "lower the target",
        ),
        (
            "--autoscale max=3,cpu=200 --reserve-cpu 0.5 --limit-cpu 1",
            "lower the target",
        ),
        ("--autoscale max=3,requests=5", "add a route"),
        (
            "--autoscale max=3,cpu=50 --limit-cpu 1 --mode global",
            "only replicated services",
        ),
        (
            "--autoscale max=3,cpu=50 --limit-cpu 1 --mount src=data,dst=/data",
            "keeps data in a local volume",
        ),
    ] {
        let output = try_shoal(&host, &format!("{CREATE} {options} shoal/hello"));
        refused(&output, message);
    }
    assert_eq!(shoal(&host, "service ls -q"), "");
}
