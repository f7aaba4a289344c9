//! Access to a container's files from the host.

use crate::support;

use std::fs;
use std::os::fd::AsRawFd;
use std::path::PathBuf;

use shoal_runtime::{ContainerRoot, CreateRequest, Keep, Layer, OperationError};
use support::{Node, within};

fn at(root: &ContainerRoot, path: &str) -> PathBuf {
    PathBuf::from(format!(
        "/proc/self/fd/{}/{path}",
        root.directory.as_raw_fd()
    ))
}

#[tokio::test]
async fn the_rootfs_is_accessible_whether_or_not_its_container_is_running() {
    let node = Node::start().await;
    let request = CreateRequest {
        layer: Layer::Kept,
        ..node.shell("cat /before; echo inside > /during; echo > /dev/shm/there; exec sleep 1000")
    };
    let (id, rootfs) = (request.id.clone(), request.rootfs.clone());
    let cwd = std::env::current_dir().expect("a directory");
    // The container has not been created yet.
    let root = node.runtime.root(&id, &rootfs).await.expect("a root");
    assert!(at(&root, "bin/busybox").exists());
    fs::write(at(&root, "before"), "written\n").expect("write the file");
    fs::remove_file(at(&root, "etc/group")).expect("is removed");
    drop(root);
    assert_eq!(
        fs::read(node.runtime.layer(&id).join("before")).expect("a file"),
        b"written\n"
    );
    assert_eq!(std::env::current_dir().expect("a directory"), cwd);

    node.run(request).await;
    node.wait_for_output(&id, "written\n").await;
    let root = node.runtime.root(&id, &rootfs).await.expect("a root");
    support::wait_for("the last file", || at(&root, "dev/shm/there").exists()).await;
    assert_eq!(fs::read(at(&root, "during")).expect("a file"), b"inside\n");
    assert!(!at(&root, "etc/group").exists());
    drop(root);

    node.runtime.kill(&id).await.expect("kill the container");
    within(node.runtime.wait(&id)).await.expect("ends");
    for _ in 0..2 {
        let root = node.runtime.root(&id, &rootfs).await.expect("a root");
        assert_eq!(fs::read(at(&root, "during")).expect("a file"), b"inside\n");
        assert!(!at(&root, "dev/shm/there").exists() && !at(&root, "etc/group").exists());
    }
    let keep = Keep {
        log: true,
        layer: true,
    };
    let kept = node.runtime.delete_keeping(&id, keep).await;
    kept.expect("delete the container");
    // A restart waits until the root is unmounted.
    let root = node.runtime.root(&id, &rootfs).await.expect("a root");
    let again = CreateRequest {
        id: id.clone(),
        layer: Layer::Kept,
        ..node.shell("cat /during")
    };
    let runtime = node.runtime.clone();
    let creating = tokio::spawn(async move { runtime.create(again).await });
    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    assert!(!creating.is_finished());
    drop(root);
    within(creating)
        .await
        .expect("no panic")
        .expect("create the container");
    node.runtime.start(&id).await.expect("starts");
    within(node.runtime.wait(&id)).await.expect("ends");
    assert!(node.text(&id).await.ends_with("inside\n"));
    node.finish().await;
}

#[tokio::test]
async fn opening_a_rootfs_with_a_missing_layer_fails_without_leaks() {
    let node = Node::start().await;
    let mut rootfs = node.shell("true").rootfs;
    let error = node.runtime.root("../x", &rootfs).await;
    assert!(matches!(error, Err(OperationError::NotFound(_))));
    rootfs.lower = vec!["missing".to_owned()];
    let before = node.traces();
    let id = support::fresh_id();
    let error = node.runtime.root(&id, &rootfs).await.expect_err("no layer");
    assert!(error.to_string().contains("overlay"), "{error}");
    assert_eq!(node.traces(), before);
    node.finish().await;
}
