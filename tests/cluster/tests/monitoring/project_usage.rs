//! `shoal project usage`.

use std::fs;

use cluster_tests::{
    Cluster, Host, busybox_tar,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};
use serde_json::Value;

const FLAGS: &[&str] = &["--usage-interval", "1"];

const PROJECT: &str = r"
services:
  app:
    image: busybox:1
    command: [sleep, '3600']
    restart: always
    stop_grace_period: 0s
    deploy: {update_config: {monitor: 200ms}}
";

/// Uses a second or more of CPU time.
const WORK: &str = "i=0; while [ $i -lt 600000 ]; do i=$((i+1)); done";

fn deploy(host: &Host, name: &str, text: &str) {
    let path = host.path(&format!("{name}.yaml"));
    fs::write(&path, text).unwrap();
    shoal(host, &format!("deploy -p {name} -f {path} --yes"));
}

/// Returns the project's row, and standard error.
fn usage(host: &Host, name: &str) -> (Value, String) {
    let output = try_shoal(host, &format!("project -p {name} usage --format json"));
    let row = serde_json::from_str(&output.stdout).unwrap_or_default();
    (row, output.stderr)
}

/// The task of `shop`.
struct Task {
    node: usize,
    container: String,
}

impl Task {
    fn find(cluster: &Cluster, via: usize, is_wanted: impl Fn(usize) -> bool) -> Self {
        let find = || {
            let task = cluster.running(via, "shop_app").pop()?;
            let is_host = |i: &usize| [Cluster::hostname(*i)].contains(&task.node);
            let node = (0..cluster.len()).find(is_host).filter(|i| is_wanted(*i))?;
            Some((node, format!("shop_app.1.{}", task.id)))
        };
        let (node, container) = wait_for("the task", find, Option::is_some).unwrap();
        Self { node, container }
    }

    /// Returns the CPU seconds that its cgroup has counted.
    fn work(&self, cluster: &Cluster) -> f64 {
        let host = cluster.host(self.node);
        host.shoal(&["exec", &self.container, "sh", "-c", WORK]);
        let path = format!("/containers/{}/stats?stream=0&one-shot=1", self.container);
        let stats = host.api("GET", &path, None);
        stats["cpu_stats"]["cpu_usage"]["total_usage"]
            .as_f64()
            .unwrap()
            / 1e9
    }
}

#[track_caller]
fn assert_cpu(host: &Host, expected: f64) -> String {
    let (row, errors) = usage(host, "shop");
    let counted = row["CPUSeconds"].as_f64().expect(&errors);
    eprintln!("CPU: {counted:.4} s counted, {expected:.4} s in the cgroups");
    assert!(
        (counted - expected).abs() < expected / 50.0,
        "{counted} for {expected}"
    );
    errors
}

#[test]
fn cpu_time_agrees_with_the_cgroups_over_a_restart_a_move_and_a_failover() {
    let mut cluster = Cluster::with_hosts(3, |_, host| Ok(host.with_args(FLAGS)));
    cluster.form(3);
    cluster.import("busybox:1", busybox_tar);
    deploy(cluster.host(0), "shop", PROJECT);

    // The daemon is killed before it has saved the first part.
    let task = Task::find(&cluster, 0, |_| true);
    task.work(&cluster);
    cluster.host_mut(task.node).kill_daemon();
    cluster.host_mut(task.node).start();
    cluster.wait_ready(0, 3);
    let task = Task::find(&cluster, 0, |_| true);
    let mut total = task.work(&cluster);
    assert_cpu(cluster.host(0), total);

    // The task ends right after its work, and the next one runs on the leader.
    total = task.work(&cluster);
    let leader = cluster.leader(0);
    let constraint = format!("node.hostname=={}", Cluster::hostname(leader));
    let update = format!("service update --force --constraint-add {constraint} shop_app");
    shoal(cluster.host(0), &update);
    total += Task::find(&cluster, 0, |node| node == leader).work(&cluster);
    assert_eq!(assert_cpu(cluster.host(0), total), "");

    let other = (leader + 1) % 3;
    cluster.host_mut(leader).kill_daemon();
    cluster.wait_new_leader(other, leader);
    cluster.wait_status(other, leader, "Down");
    let (host, lost) = (cluster.host(other), Cluster::hostname(leader));
    shoal(
        host,
        &format!("service update -d --constraint-rm {constraint} shop_app"),
    );
    total += Task::find(&cluster, other, |node| node != leader).work(&cluster);
    let gap = format!("Gap: node {lost} has not measured shop after");
    contains_all(&assert_cpu(host, total), &[&gap]);
    refused(
        &try_shoal(host, "project usage"),
        &format!("node {lost}: it is down"),
    );

    shoal(host, &format!("node demote {lost}"));
    shoal(host, &format!("node rm --force {lost}"));
    contains_all(&assert_cpu(host, total), &[&gap]);
    shoal(host, "project usage");
}

#[test]
fn jobs_volumes_and_removed_projects_are_counted_and_a_token_sees_only_its_own() {
    let flags = [FLAGS, &["--api-addr", "127.0.0.1:2376"]].concat();
    let host = &Host::new().unwrap().with_args(&flags).into_local();
    load_busybox(host);
    let with_data = format!("{PROJECT}    volumes: ['data:/data']\nvolumes: {{data: {{}}}}\n");
    deploy(host, "shop", &with_data);
    deploy(host, "blog", PROJECT);
    shoal(
        host,
        "exec shop_app dd if=/dev/urandom of=/data/file bs=1M count=8",
    );

    // The command ends between two samples, or soon after one.
    let job = "dd if=/dev/urandom of=/dev/null bs=1M count=40";
    let cpu = || usage(host, "blog").0["CPUSeconds"].as_f64().unwrap();
    let before = cpu();
    shoal(host, &format!("project -p blog run app {job}"));
    wait_for("the job's CPU time", cpu, |after| after - before > 0.02);

    let has = |row: &Value, field: &str| row[field].as_f64() > Some(0.0);
    let average =
        |row: &Value| row["DiskGiBHours"].as_f64().unwrap() / row["Hours"].as_f64().unwrap();
    let shop = wait_for(
        "the volume",
        || usage(host, "shop").0,
        |row| average(row) > 1.0 / 1024.0,
    );
    assert!(
        has(&shop, "MemoryGiBHours") && average(&shop) < 9.0 / 1024.0,
        "{shop}"
    );

    shoal(host, "project -p blog rm --yes");
    let table = shoal(host, "project usage --format csv");
    let names: Vec<_> = table
        .lines()
        .filter_map(|line| line.split(',').next())
        .collect();
    assert_eq!(names, ["Name", "blog", "shop"]);
    contains_all(
        &shoal(host, "project usage"),
        &["From ", "AVG MEMORY", "shop"],
    );
    refused(&try_shoal(host, "project -p shob usage"), "not deployed");

    let token = shoal(host, "token create viewer --role read --stack shop");
    let as_viewer = |line: &str| {
        let mut client = host.in_network(cluster_tests::binary());
        client.args(line.split(' '));
        client.env("SHOAL_HOST", "tcp://127.0.0.1:2376");
        client.env("SHOAL_TOKEN", token.trim());
        client.env("DOCKER_CONFIG", host.path("remote-config"));
        client.output().unwrap()
    };
    assert_eq!(
        as_viewer("project usage --format {{.Name}}").stdout,
        b"shop\n"
    );
    assert!(as_viewer("project -p shop requests").status.success());
    for command in ["usage", "requests"] {
        let output = as_viewer(&format!("project -p blog {command}"));
        contains_all(&String::from_utf8_lossy(&output.stderr), &["access denied"]);
    }
}
