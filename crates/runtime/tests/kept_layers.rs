//! Writable layers that persist between the runs of a container.

use crate::support;

use std::fs;
use std::time::Duration;

use shoal_runtime::{CreateRequest, Keep, Layer, Phase};
use support::{Node, wait_for, within};

fn kept(node: &Node, script: &str) -> CreateRequest {
    CreateRequest {
        layer: Layer::Kept,
        ..node.shell(script)
    }
}

/// Deletes an exited container but keeps its data, as a restart does.
async fn clear(node: &Node, id: &str) {
    let keep = Keep {
        log: true,
        layer: true,
    };
    let cleared = node.runtime.delete_keeping(id, keep).await;
    cleared.expect("delete the container");
}

/// Prints the number of runs, and whether the root is a volatile mount.
const COUNT: &str =
    "echo run >> /runs; wc -l < /runs; grep -c ' / .*volatile' /proc/self/mountinfo";

#[tokio::test]
async fn a_container_can_keep_its_writable_layer_across_reboots() {
    let node = Node::start().await;
    let request = kept(&node, COUNT);
    let id = request.id.clone();
    let states = node.config.state_root.join("containers");
    for _ in 0..3 {
        node.run(request.clone()).await;
        within(node.runtime.wait(&id)).await.expect("ends");
        clear(&node, &id).await;
        // Simulate a reboot.
        fs::write(states.join(&id).join("boot"), "another").expect("write the file");
    }
    assert_eq!(node.text(&id).await, "1\n0\n2\n0\n3\n0\n");
    assert!(!states.join(&id).join("trial").exists());
    node.runtime
        .delete(&id)
        .await
        .expect("delete the container");
    node.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_from_the_sandbox_pool_keeps_its_files_across_restarts() {
    let node = Node::start().await;
    let id = node.run_in_sandbox(|| kept(&node, COUNT)).await;
    within(node.runtime.wait(&id)).await.expect("ends");
    clear(&node, &id).await;
    let request = kept(&node, COUNT);
    node.run(CreateRequest {
        id: id.clone(),
        ..request
    })
    .await;
    within(node.runtime.wait(&id)).await.expect("ends");
    assert_eq!(node.text(&id).await, "1\n0\n2\n0\n");
    node.finish().await;
}

#[tokio::test]
async fn recreating_a_container_waits_until_its_writable_layer_is_unmounted() {
    let node = Node::start().await;
    let request = kept(&node, "test -e /again && exit; echo up; exec sleep 1000");
    let id = node.run(request.clone()).await;
    node.wait_for_output(&id, "up").await;
    let state = node.runtime.state(&id).await.expect("an answer");
    let Some(Phase::Running(started)) = state.map(|state| state.phase) else {
        panic!("the container is not running");
    };
    fs::write(format!("/proc/{}/root/again", started.pid), "").expect("write the file");
    // Holding the namespace simulates an unmount that is slowed by writeback.
    let mounts = fs::File::open(format!("/proc/{}/ns/mnt", started.pid)).expect("a namespace");
    node.runtime.kill(&id).await.expect("kill the container");
    within(node.runtime.wait(&id)).await.expect("ends");
    clear(&node, &id).await;
    let runtime = node.runtime.clone();
    let again = tokio::spawn(async move { runtime.create(request).await });
    let trial = node.config.state_root.join("containers").join(&id);
    let trial = trial.join("trial/upper");
    wait_for("an attempt", || trial.exists()).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!again.is_finished());
    drop(mounts);
    within(again)
        .await
        .expect("no panic")
        .expect("create the container");
    node.runtime.start(&id).await.expect("starts");
    assert_eq!(within(node.runtime.wait(&id)).await.expect("ends").code, 0);
    node.finish().await;
}
