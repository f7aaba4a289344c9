//! The files and mounts that programs written for Docker expect in a container.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use oci_spec::runtime::MountBuilder;
use shoal_runtime::{CreateRequest, Keep, Layer};

use crate::support::{Node, cgroup_roots, within};

async fn output_of(node: &Node, id: &str) -> String {
    within(node.runtime.wait(id)).await.unwrap();
    node.text(id).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_has_its_own_cgroup_in_every_hierarchy() {
    let node = Node::start().await;
    let request = || node.shell("grep ' cgroup2* ' /proc/mounts; echo listed; exec sleep 1000");
    for id in [
        node.run(request()).await,
        node.run_in_sandbox(request).await,
    ] {
        node.wait_for_output(&id, "listed").await;
        let mounts = node.text(&id).await;
        for root in cgroup_roots()
            .iter()
            .filter(|root| !root.ends_with("unified"))
        {
            assert!(
                mounts.contains(&format!(" {} ", root.display())),
                "{root:?}: {mounts}"
            );
        }
        let pid = node.runtime.processes(&id).await.unwrap()[0];
        let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
        let parent = &node.config.cgroup_parent;
        assert!(groups.lines().all(|line| line.contains(parent)), "{groups}");
    }
    node.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_gets_the_same_generated_files_in_etc_as_with_docker() {
    let node = Node::start().await;
    let request = || {
        let script = "grep -c ' /proc ' /etc/mtab; echo $HOME; grep ' /etc/hostname ' /proc/self/mountinfo; \
                      for name in hostname hosts resolv.conf; do echo x >>/etc/$name; done";
        let mut request = node.shell(script);
        request
            .spec
            .root_mut()
            .as_mut()
            .unwrap()
            .set_readonly(Some(true));
        let process = request.spec.process_mut().as_mut().unwrap();
        process.env_mut().as_mut().unwrap().push("HOME=".to_owned());
        request
    };
    for id in [
        node.run(request()).await,
        node.run_in_sandbox(request).await,
    ] {
        let text = output_of(&node, &id).await;
        assert!(text.contains("1\n/root\n"), "{text}");
        assert!(
            text.contains(&format!("/containers/{id}/hostname ")),
            "{text}"
        );
        assert_eq!(text.matches("Read-only file system").count(), 3, "{text}");
        assert!(node.runtime.places(&id).etc.join("hosts").is_file());
    }
    node.finish().await;
}

#[tokio::test]
async fn a_tmpfs_inherits_the_permissions_of_the_directory_it_covers() {
    let node = Node::start().await;
    fs::set_permissions(
        node.layers.join("base/root"),
        fs::Permissions::from_mode(0o700),
    )
    .unwrap();
    let mut request = CreateRequest {
        layer: Layer::Kept,
        ..node.shell("stat -c %a /root /home /new")
    };
    for (target, option) in [("/root", "rw"), ("/home", "mode=750"), ("/new", "rw")] {
        let mount = MountBuilder::default().typ("tmpfs").destination(target);
        let mount = mount.options(vec![option.to_owned()]).build().unwrap();
        request.spec.mounts_mut().as_mut().unwrap().push(mount);
    }
    for _ in 0..2 {
        let id = node.run(request.clone()).await;
        assert_eq!(output_of(&node, &id).await, "700\n750\n1777\n");
        let keep = Keep {
            log: false,
            layer: true,
        };
        node.runtime.delete_keeping(&id, keep).await.unwrap();
    }
    node.runtime.delete(&request.id).await.unwrap();
    node.finish().await;
}

#[tokio::test]
async fn a_container_terminal_starts_with_the_requested_size() {
    let node = Node::start().await;
    let mut request = node.shell("busybox stty size");
    let size = serde_json::json!({"height": 31, "width": 101});
    let process = request.spec.process_mut().as_mut().unwrap();
    process.set_terminal(Some(true));
    process.set_console_size(serde_json::from_value(size).unwrap());
    assert_eq!(node.output(request).await.1.trim(), "31 101");
    node.finish().await;
}

#[tokio::test]
async fn interface_sysctls_are_applied_after_the_interface_is_attached() {
    let node = Node::start().await;
    let request = || {
        let mut request = node.shell("cat /proc/sys/net/ipv4/conf/eth0/arp_ignore");
        request.user = "app".to_owned();
        let sysctl = ("net.ipv4.conf.eth0.arp_ignore".to_owned(), "2".to_owned());
        request
            .spec
            .linux_mut()
            .as_mut()
            .unwrap()
            .set_sysctl(Some([sysctl].into()));
        request
    };
    let (attached, alone) = (request(), request());
    let pid = node.runtime.create(attached.clone()).await.unwrap().pid;
    let mut add = Command::new("nsenter");
    add.arg(format!("--net=/proc/{pid}/ns/net"));
    let added = add
        .args("ip link add eth0 type veth peer name peer0".split(' '))
        .status();
    assert!(added.unwrap().success());
    node.runtime.start(&attached.id).await.unwrap();
    assert_eq!(output_of(&node, &attached.id).await, "2\n");
    node.runtime.create(alone.clone()).await.unwrap();
    let error = node.runtime.start(&alone.id).await.unwrap_err();
    assert!(
        format!("{error:?}").contains("no interface eth0"),
        "{error:?}"
    );
    node.finish().await;
}

#[tokio::test]
async fn a_program_can_start_in_an_inaccessible_working_directory() {
    let node = Node::start().await;
    let private = fs::Permissions::from_mode(0o700);
    fs::set_permissions(node.layers.join("base/root"), private).unwrap();
    let mut request = node.shell("readlink /proc/self/cwd; stat -c %a /.dockerenv");
    request.user = "app".to_owned();
    let process = request.spec.process_mut().as_mut().unwrap();
    process.set_cwd("/root".into()).set_capabilities(None);
    assert_eq!(node.output(request).await.1, "/root\n755\n");
    node.finish().await;
}
