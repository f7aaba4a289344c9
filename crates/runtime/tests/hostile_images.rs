//! Images that try to redirect mounts into `/proc`, or to block the runtime with special files.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use oci_spec::runtime::MountBuilder;
use rustix::fs::{CWD, FileType, Mode};
use shoal_runtime::{CreateRequest, ExecSpec};

use crate::support::{Node, within};

/// A container with a layer above busybox, which `fill` creates once.
fn with_layer(node: &Node, name: &str, script: &str, fill: impl FnOnce(&Path)) -> CreateRequest {
    let layer = node.layers.join(name);
    if !layer.exists() {
        fs::create_dir_all(layer.join("etc")).unwrap();
        fill(&layer);
    }
    let mut request = node.shell(script);
    request.rootfs.lower.insert(0, name.to_owned());
    request
}

fn bind(mut request: CreateRequest, source: &Path, target: &str) -> CreateRequest {
    let mount = MountBuilder::default()
        .typ("bind")
        .source(source)
        .destination(target);
    let mounts = request.spec.mounts_mut().as_mut().unwrap();
    mounts.push(mount.build().unwrap());
    request
}

async fn assert_refused(node: &Node, request: CreateRequest, expected: &str) {
    let error = within(node.runtime.create(request)).await.unwrap_err();
    assert!(format!("{error:?}").contains(expected), "{error:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_cannot_be_mounted_over_the_proc_directory() {
    let node = Node::start().await;
    let (volume, file) = (
        node.layers.join("base/tmp"),
        node.layers.join("base/etc/group"),
    );
    let linked = |name: &str, link: &str, to: &str| {
        with_layer(&node, name, "cat /etc/hostname /proc/meminfo", |layer| {
            symlink(to, layer.join(link)).unwrap();
        })
    };
    // The second round uses prepared sandboxes, in which `/proc` is already mounted and masked.
    for _ in 0..2 {
        for (target, expected) in [("/proc", "not of type proc"), ("/proc/sys", "inside /proc")] {
            assert_refused(&node, bind(node.shell("true"), &volume, target), expected).await;
        }
        for (name, link, to, expected) in [
            ("attr", "data", "proc/self/attr", "inside /proc"),
            ("up", "data", "..", "cover the container"),
            ("proc", "proc", "tmp", "ordinary directory"),
            ("sys", "sys", "/tmp", "ordinary directory"),
        ] {
            let request = bind(linked(name, link, to), &volume, "/data");
            assert_refused(&node, request, expected).await;
        }
        node.run_in_sandbox(|| node.shell("true")).await;
    }
    let request = linked("name", "etc/hostname", "/proc/sys/kernel/ostype");
    let (_, text) = node.output(bind(request, &file, "/proc/meminfo")).await;
    assert!(text.starts_with("box\nroot:x:0:\n"), "{text}");
    node.finish().await;
}

#[tokio::test]
async fn the_runtime_refuses_a_passwd_file_that_is_a_fifo() {
    let node = Node::start().await;
    for name in ["passwd", "group"] {
        let request = with_layer(&node, name, "true", |layer| {
            let path = layer.join("etc").join(name);
            rustix::fs::mknodat(CWD, path, FileType::Fifo, Mode::RUSR, 0).unwrap();
        });
        assert_refused(&node, request, &format!("/etc/{name}: not a regular file")).await;
    }
    let script = "busybox rm /etc/passwd; mknod /etc/passwd p; echo replaced; exec sleep 1000";
    let id = node.run(node.shell(script)).await;
    node.wait_for_output(&id, "replaced").await;
    let spec = ExecSpec {
        args: vec!["true".to_owned()],
        ..ExecSpec::default()
    };
    let outcome = format!("{:?}", within(node.runtime.exec(&id, spec)).await);
    assert!(outcome.contains("not a regular file"), "{outcome}");
    node.finish().await;
}
