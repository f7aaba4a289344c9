//! No number of replicas or size of a list overloads the managers.

use std::fs;

use cluster_tests::{Cluster, Host, wait_for};
use serde_json::Value;

fn create(name: &str) -> [&str; 8] {
    [
        "service",
        "create",
        "--detach",
        "--name",
        name,
        "--replicas=1000000",
        "--network=host",
        "shoal/hello",
    ]
}

#[test]
fn replicas_beyond_the_memory_of_the_manager_are_refused_and_the_others_store_few_tasks() {
    let host = Host::local();
    let node = host.shoal(&["node", "ls", "--quiet"]);
    host.shoal(&["node", "update", "--availability", "drain", node.trim()]);

    // The limit depends on this machine's memory.
    let mut names = (0..1000).map(|number| format!("huge{number}"));
    let attempt =
        |name: String| Some(host.try_shoal(&create(&name))).filter(|own| !own.status.success());
    let refusal = names.find_map(attempt).expect("a refusal");
    let message = refusal.stderr;
    assert!(message.contains("tasks, but its limit is"), "{message}");

    let services = host.shoal(&["service", "ls", "--quiet"]);
    let tasks = || host.api("GET", "/tasks", None).as_array().map(Vec::len);
    wait_for("a thousand tasks per service", tasks, |count| {
        *count == Some(1000 * services.lines().count())
    });
    for service in services.lines() {
        host.shoal(&["service", "rm", service]);
    }
    wait_for("no tasks", tasks, |count| *count == Some(0));
}

#[test]
fn a_count_that_the_nodes_cannot_run_is_a_hazard() {
    let host = Host::local();
    let file = host.path("compose.yaml");
    let project = "{name: shop, services: {web: {image: shoal/hello, deploy: {replicas: 60000}}}}";
    fs::write(&file, project).unwrap();

    let output = host.try_shoal(&["deploy", "--yes", "--file", &file]);
    let text = output.stdout + &output.stderr;
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("--accept replicas:shop_web:60000"), "{text}");
    assert_eq!(host.shoal(&["service", "ls", "--quiet"]), "");
}

#[test]
fn a_list_that_is_sent_in_pieces_arrives_whole_through_every_manager() {
    const CONFIGS: usize = 6;
    const SIZE: usize = 999_999;

    let cluster = Cluster::formed(2, 0);
    let file = cluster.host(0).path("content");
    fs::write(&file, "x".repeat(SIZE)).unwrap();
    for number in 0..CONFIGS {
        cluster
            .host(0)
            .shoal(&["config", "create", &format!("c{number}"), &file]);
    }

    for host in cluster.hosts() {
        let configs = host.api("GET", "/configs", None);
        let length = |config: &Value| config["Spec"]["Data"].as_str().map(str::len);
        let lengths: Vec<_> = configs.as_array().unwrap().iter().map(length).collect();
        assert_eq!(lengths, [Some(SIZE / 3 * 4); CONFIGS]);
    }
}
