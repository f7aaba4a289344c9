//! Containers that a new supervisor has trouble adopting.

use crate::support;

use std::path::PathBuf;

use shoal_runtime::Phase;
use support::{Node, alive, wait_for, within};

fn record(node: &Node, id: &str) -> PathBuf {
    let bundle = node.config.exec_root.join("containers").join(id);
    bundle.join("record.json")
}

async fn pid_of(node: &Node, id: &str) -> u32 {
    let state = node.runtime.state(id).await.expect("an answer");
    match state.expect("the container exists").phase {
        Phase::Running(started) => started.pid,
        other => panic!("expected a running container, got {other:?}"),
    }
}

#[tokio::test]
async fn a_restarted_supervisor_recovers_a_container_once_its_state_file_is_repaired() {
    let node = Node::start().await;
    let id = node.run(node.shell("exec sleep 1000")).await;
    let pid = pid_of(&node, &id).await;
    let path = record(&node, &id);
    let good = std::fs::read(&path).expect("a record");
    for bad in [&b"{"[..], b"", br#"{"version":4000000000}"#] {
        std::fs::write(&path, bad).expect("write the file");
        let old = node.kill_supervisor().await;
        node.new_supervisor_than(old).await;
        assert_eq!(node.runtime.state(&id).await.expect("an answer"), None);
        assert!(alive(pid));
    }
    std::fs::write(&path, good).expect("write the file");
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
    while node.runtime.state(&id).await.expect("an answer").is_none() {
        assert!(
            std::time::Instant::now() < deadline,
            "the container was not adopted"
        );
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    assert_eq!(pid_of(&node, &id).await, pid);
    node.finish().await;
}

#[tokio::test]
async fn a_restarted_supervisor_can_delete_a_container_with_corrupt_state() {
    let node = Node::start().await;
    let id = node.run(node.shell("exec sleep 1000")).await;
    let pid = pid_of(&node, &id).await;
    std::fs::write(record(&node, &id), "{").expect("write the file");
    let old = node.kill_supervisor().await;
    node.new_supervisor_than(old).await;
    assert!(alive(pid));
    node.runtime
        .delete(&id)
        .await
        .expect("delete the container");
    wait_for("the container's exit", || !alive(pid)).await;
    node.finish().await;
}

#[tokio::test]
async fn a_restarted_supervisor_recovers_containers_saved_in_an_older_format() {
    let node = Node::start().await;
    let id = node.run(node.shell("exec sleep 1000")).await;
    let pid = pid_of(&node, &id).await;
    let path = record(&node, &id);
    let text = std::fs::read(&path).expect("a record");
    let mut fields: serde_json::Map<_, _> = serde_json::from_slice(&text).expect("JSON");
    for name in ["version", "made_state", "log", "exit"] {
        fields.remove(name).expect("a field");
    }
    std::fs::write(&path, serde_json::to_vec(&fields).expect("JSON")).expect("write the file");
    let old = node.kill_supervisor().await;
    node.new_supervisor_than(old).await;
    assert_eq!(pid_of(&node, &id).await, pid);
    node.finish().await;
}

#[tokio::test]
async fn a_container_keeps_running_when_its_log_cannot_be_opened() {
    let node = Node::start().await;
    let script = "while ! test -e /tmp/go; do usleep 1000; done; yes | head -c 200000; exit 8";
    let id = node.run(node.shell(script)).await;
    let pid = pid_of(&node, &id).await;
    let log = node.config.state_root.join("containers").join(&id);
    let log = log.join(format!("{id}-json.log"));
    std::fs::remove_file(&log).expect("is removed");
    // A directory at this path makes opening the log fail.
    std::fs::create_dir(&log).expect("a directory");
    let old = node.kill_supervisor().await;
    node.new_supervisor_than(old).await;
    assert_eq!(pid_of(&node, &id).await, pid);
    std::fs::write(format!("/proc/{pid}/root/tmp/go"), "").expect("create the gate file");
    assert_eq!(within(node.runtime.wait(&id)).await.expect("ends").code, 8);
    // The counter of dropped lines stays until a daemon has reported it.
    let counter = node.config.exec_root.join("dropped").join(&id);
    std::fs::remove_file(counter).expect("the lines were counted");
    node.finish().await;
}

#[tokio::test]
async fn the_saved_exit_code_of_a_container_survives_a_supervisor_crash() {
    let node = Node::start().await;
    let id = node.run(node.shell("exec sleep 1000")).await;
    let pid = pid_of(&node, &id).await;
    let supervisor = node.runtime.supervisor_pid().await.expect("a supervisor");
    let process = rustix::process::Pid::from_raw(i32::try_from(supervisor).expect("a pid"));
    let process = process.expect("a pid");
    rustix::process::kill_process(process, rustix::process::Signal::STOP).expect("is stopped");
    support::kill(pid);
    // Simulate a supervisor that recorded the exit and was waiting for the remaining processes.
    let path = record(&node, &id);
    let text = std::fs::read(&path).expect("a record");
    let mut fields: serde_json::Map<_, _> = serde_json::from_slice(&text).expect("JSON");
    fields.insert("code".to_owned(), 77.into());
    std::fs::write(&path, serde_json::to_vec(&fields).expect("JSON")).expect("write the file");
    support::kill(supervisor);
    assert_eq!(within(node.runtime.wait(&id)).await.expect("ends").code, 77);
    node.finish().await;
}
