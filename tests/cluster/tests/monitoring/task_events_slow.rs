//! Task events and followed logs, across a change of leader.

use std::{
    fs::{self, File},
    process::{Child, Stdio},
};

use cluster_tests::{
    Cluster, Host, binary,
    line::{contains_all, create, load_busybox, refused, shoal, try_shoal},
    wait_for,
};
use serde_json::Value;

/// A service that prints consecutive numbers, and a client that follows its logs.
pub(crate) struct Counter {
    client: Child,
    output: String,
}

impl Counter {
    pub(crate) fn start(cluster: &Cluster, via: usize, node: usize) -> Self {
        load_busybox(cluster.host(node));
        let (host, hostname) = (cluster.host(via), Cluster::hostname(node));
        let options = format!(
            "--name count --detach --no-resolve-image --constraint node.hostname=={hostname}"
        );
        let script = "i=0; while :; do echo $i; i=$((i+1)); usleep 50000; done";
        create(host, &options, script);
        cluster.wait_running(via, "count", 1);
        let output = host.path("followed");
        let file = File::create(&output).unwrap();
        let client = host
            .in_network(binary())
            .args(["--host", &host.socket()])
            .args(["service", "logs", "--raw", "--follow", "count"])
            .stdin(Stdio::null())
            .stderr(file.try_clone().unwrap())
            .stdout(file)
            .spawn()
            .unwrap();
        let counter = Self { client, output };
        counter.wait_for_more();
        counter
    }

    /// Waits for new lines, and checks that no line is missing, repeated or added.
    pub(crate) fn wait_for_more(&self) {
        let read = || fs::read_to_string(&self.output).unwrap();
        let wanted = read().lines().count() + 10;
        let text = wait_for("more lines", read, |text| text.lines().count() > wanted);
        for (n, line) in text.lines().take(wanted).enumerate() {
            assert_eq!(line, n.to_string(), "{text}");
        }
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        // The client may have exited already.
        let _ = self.client.kill();
        let _ = self.client.wait();
    }
}

fn stored(host: &Host, flags: &str) -> Vec<Value> {
    let line = format!("events --until 0s --format json --filter type=task {flags}");
    let text = shoal(host, &line);
    let events = text.lines().map(|line| serde_json::from_str(line).unwrap());
    events.collect()
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn events_and_logs_resume_after_a_leader_failure() {
    let mut cluster = Cluster::formed(3, 0);
    let leader = cluster.leader(0);
    let (via, node) = ((leader + 1) % 3, (leader + 2) % 3);
    let counter = Counter::start(&cluster, via, node);
    let before = wait_for(
        "the task's events",
        || stored(cluster.host(leader), "--after 0"),
        |events| events.iter().any(|event| event["Action"] == "running"),
    );
    let last = before.last().unwrap();
    assert_eq!(
        [&before[0]["Action"], &last["Action"]],
        ["create", "running"]
    );

    cluster.host_mut(leader).kill_daemon();
    cluster.wait_new_leader(via, leader);
    counter.wait_for_more();

    let host = cluster.host(via);
    let options = format!(
        "--name crash --detach --no-resolve-image --restart-condition none \
         --label com.docker.stack.namespace=shop --constraint node.hostname=={}",
        Cluster::hostname(node)
    );
    create(host, &options, "exit 3");
    let failures = || stored(host, "--filter event=failed --filter service=crash");
    let failed = wait_for("a failure", failures, |events| !events.is_empty()).remove(0);
    let attributes = &failed["Actor"]["Attributes"];
    let values = ["name", "exitCode", "com.docker.stack.namespace"].map(|key| &attributes[key]);
    assert_eq!(values, ["crash.1", "3", "shop"]);
    let on = |node| stored(host, &format!("--filter node={}", Cluster::hostname(node)));
    assert!(on(node).contains(&failed) && !on(via).contains(&failed));

    // Another manager accepts a cursor from the former leader, and resumes at the next event.
    let cursor = before[0]["cursor"].as_str().unwrap();
    let resumed = || stored(cluster.host(node), &format!("--after {cursor}"));
    let resumed = wait_for("the failure", resumed, |events| events.contains(&failed));
    assert_eq!(resumed[..before.len() - 1], before[1..]);

    let lines = shoal(host, "events --until 0s --after 0");
    contains_all(&lines, &["service create", "cursor="]);
    assert!(!lines.contains(" task "), "{lines}");
    refused(&try_shoal(host, "events --after x"), "expected the cursor");
}
