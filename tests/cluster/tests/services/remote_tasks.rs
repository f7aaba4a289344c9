//! Container commands for tasks that run on other nodes.

use std::fs;

use cluster_tests::{Cluster, Host, busybox_tar, wait_for};

fn said(host: &Host, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    host.docker(&words)
}

#[test]
fn container_commands_on_any_manager_work_for_tasks_on_any_node() {
    // The third node is a worker.
    let cluster = Cluster::formed(2, 1);
    cluster.import("busybox:1", busybox_tar);
    let create = [
        "service create --detach --name web --replicas 3 --placement-pref spread=node.id",
        "--hostname {{.Node.Hostname}} --stop-grace-period 0s",
        "busybox:1 sh -c",
    ];
    let create = create.join(" ");
    let mut words: Vec<&str> = create.split(' ').collect();
    words.push("echo out; exec sleep 1000");
    cluster.host(0).docker(&words);
    cluster.host(0).wait_running("web", 3);

    let mut nodes = Vec::new();
    for slot in 1..=3 {
        let task = format!("web.{slot}");
        let names: Vec<String> = (0..2)
            .map(|i| said(cluster.host(i), &format!("exec {task} hostname")))
            .collect();
        assert_eq!(names[0], names[1], "{task}");
        nodes.push(names[0].trim().to_owned());
        for i in 0..2 {
            let host = cluster.host(i);
            wait_for(
                "its output",
                || said(host, &format!("logs {task}")),
                |log| log == "out\n",
            );
            assert!(said(host, &format!("top {task}")).contains("sleep 1000"));
            let state = said(
                host,
                &format!("inspect --format {{{{.State.Status}}}} {task}"),
            );
            assert_eq!(state, "running\n");
            let stats = format!("stats --no-stream --format {{{{.PIDs}}}} {task}");
            assert_eq!(said(host, &stats), "1\n");
            // The file is too large for a buffered request, so it must be streamed.
            let (there, back) = (host.path("there"), host.path("back"));
            fs::write(&there, vec![b'x'; 9 << 20]).unwrap();
            said(host, &format!("cp {there} {task}:/tmp/copied"));
            said(host, &format!("cp {task}:/tmp/copied {back}"));
            assert!(fs::read(&there).unwrap() == fs::read(&back).unwrap());
        }
    }
    nodes.sort();
    assert_eq!(nodes, ["node1", "node2", "node3"]);

    // Input and the exit code are forwarded. An unknown container is still an error.
    for i in 0..2 {
        let host = cluster.host(i);
        let script = "docker exec -i web.3 sh -c 'cat; exit 7' </etc/hostname";
        let mut shell = host.in_network("sh");
        shell.args(["-c", script]).env("DOCKER_HOST", host.socket());
        let output = shell.output().unwrap();
        assert_eq!(output.status.code(), Some(7), "{output:?}");
        assert_eq!(output.stdout, fs::read("/etc/hostname").unwrap());
        let missing = host.try_docker(&["exec", "web.4", "true"]);
        assert!(
            missing.stderr.contains("No such container: web.4"),
            "{missing:?}"
        );
        for slot in 1..=3 {
            said(host, &format!("pause web.{slot}"));
            let status = format!("inspect --format {{{{.State.Status}}}} web.{slot}");
            assert_eq!(said(host, &status), "paused\n");
            said(host, &format!("unpause web.{slot}"));
        }
    }
}
