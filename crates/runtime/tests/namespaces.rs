//! Containers that share namespaces.

use crate::support;

use std::collections::BTreeSet;
use std::fs;

use oci_spec::runtime::{LinuxNamespaceType as Type, MountBuilder};
use shoal_runtime::{CreateRequest, ExecSpec, Phase};
use support::{Node, alive, pids, wait_for, within};

/// Makes a container share namespaces with a process, or with the host.
fn share(request: &mut CreateRequest, types: &[Type], with: Option<u32>) {
    let linux = request.spec.linux_mut().as_mut().expect("linux");
    let mut namespaces = linux.namespaces().clone().expect("namespaces");
    for namespace in &mut namespaces {
        if types.contains(&namespace.typ()) {
            let path = with.map(|pid| format!("/proc/{pid}/ns/{}", name(namespace.typ())));
            namespace.set_path(path.map(Into::into));
        }
    }
    if with.is_none() {
        namespaces.retain(|namespace| !types.contains(&namespace.typ()));
    }
    linux.set_namespaces(Some(namespaces));
    if types.contains(&Type::Uts) {
        request.spec.set_hostname(None);
    }
}

fn name(typ: Type) -> &'static str {
    match typ {
        Type::Pid => "pid",
        Type::Network => "net",
        Type::Ipc => "ipc",
        Type::Uts => "uts",
        Type::Cgroup => "cgroup",
        other => panic!("{other:?} is not shared"),
    }
}

const ALL: [Type; 5] = [Type::Pid, Type::Network, Type::Ipc, Type::Uts, Type::Cgroup];
const LINKS: &str = "for n in pid net ipc uts cgroup; do readlink /proc/self/ns/$n; done";

fn links_of(process: &str) -> String {
    let link = |typ: &Type| {
        let link = fs::read_link(format!("/proc/{process}/ns/{}", name(*typ)));
        format!("{}\n", link.expect("a link").display())
    };
    ALL.iter().map(link).collect::<Vec<_>>().concat()
}

async fn pid_of(node: &Node, id: &str) -> u32 {
    let state = node.runtime.state(id).await.expect("an answer");
    let Some(Phase::Running(started)) = state.map(|state| state.phase) else {
        panic!("the container is not running");
    };
    started.pid
}

/// The host's processes whose command line holds `word`.
fn processes_with(word: &str) -> BTreeSet<u32> {
    let has = |pid: &u32| {
        let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&command).contains(word) && alive(*pid)
    };
    pids().into_iter().filter(has).collect()
}

#[tokio::test]
async fn a_container_can_join_the_namespaces_of_another() {
    let node = Node::start().await;
    let first = node.run(node.shell("exec sleep 987101")).await;
    let pid = pid_of(&node, &first).await;
    let mut request = node.shell(&format!("{LINKS}; hostname; ps; echo $$"));
    share(&mut request, &ALL, Some(pid));
    let (status, text) = node.output(request).await;
    assert_eq!(status.code, 0, "{text}");
    let links = links_of(&pid.to_string());
    let rest = text.strip_prefix(&links);
    let rest = rest.unwrap_or_else(|| panic!("{text} does not begin with {links}"));
    assert!(rest.starts_with("box\n"), "{text}");
    assert!(rest.contains("sleep 987101") && !rest.ends_with("\n1\n"));
    assert!(alive(pid));
    node.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_can_mount_files_from_another_container() {
    let node = Node::start().await;
    let script = "echo first > /dev/shm/file; ln -s /etc/passwd /link; echo up; exec sleep 1000";
    let first = node.run(node.shell(script)).await;
    node.wait_for_output(&first, "up").await;
    let pid = pid_of(&node, &first).await;
    let request = || {
        let mut request =
            node.shell("cat /dev/shm/file; echo second > /dev/shm/file; grep -c . /users");
        for (source, target) in [("dev/shm", "/dev/shm"), ("link", "/users")] {
            let mount = MountBuilder::default()
                .destination(target)
                .typ("bind")
                .source(format!("/proc/{pid}/root/{source}"))
                .options(vec!["rbind".to_owned()])
                .build();
            let mounts = request.spec.mounts_mut().as_mut().expect("mounts");
            mounts.push(mount.expect("a mount"));
        }
        request
    };
    // A count of two lines identifies the image's file, because the host's file is longer.
    assert_eq!(node.output(request()).await.1, "first\n2\n");
    let in_sandbox = node.run_in_sandbox(request).await;
    within(node.runtime.wait(&in_sandbox)).await.expect("ends");
    assert_eq!(node.text(&in_sandbox).await, "second\n2\n");
    node.finish().await;
}

#[tokio::test]
async fn a_container_can_use_the_host_namespaces() {
    let node = Node::start().await;
    let mut request = node.shell(LINKS);
    share(&mut request, &ALL, None);
    let (status, text) = node.output(request).await;
    assert_eq!((status.code, text), (0, links_of("self")));
    node.finish().await;
}

#[tokio::test]
async fn a_container_leaves_no_processes_behind_in_a_shared_pid_namespace() {
    let node = Node::start().await;
    let script = "(trap '' TERM HUP; while :; do echo still; sleep 0.01; done) & \
                  setsid sleep 987102 & echo begun; while ! test -e /tmp/go; do usleep 1000; done; exit 5";
    for killed in [false, true] {
        let mut request = node.shell(script);
        share(&mut request, &[Type::Pid], None);
        let id = node.run(request).await;
        node.wait_for_output(&id, "still").await;
        wait_for("the sleeper", || processes_with("sleep\0987102").len() == 1).await;
        if killed {
            let old = node.kill_supervisor().await;
            node.new_supervisor_than(old).await;
        }
        let first = pid_of(&node, &id).await;
        let spec = ExecSpec {
            args: vec!["readlink".to_owned(), "/proc/self/ns/pid".to_owned()],
            output_limit: 4096,
            ..ExecSpec::default()
        };
        let outcome = within(node.runtime.exec(&id, spec)).await.expect("runs");
        let own = fs::read_link("/proc/self/ns/pid").expect("a link");
        assert_eq!(outcome.output, format!("{}\n", own.display()).into_bytes());
        fs::write(format!("/proc/{first}/root/tmp/go"), "").expect("create the gate file");
        assert_eq!(within(node.runtime.wait(&id)).await.expect("ends").code, 5);
        assert_eq!(processes_with("987102"), BTreeSet::new());
        node.runtime
            .delete(&id)
            .await
            .expect("delete the container");
    }
    node.finish().await;
}

#[tokio::test]
async fn creating_a_container_fails_if_the_namespace_to_join_does_not_exist() {
    let node = Node::start().await;
    let before = node.traces();
    for typ in ALL {
        let mut request = node.shell("true");
        share(&mut request, &[typ], Some(u32::MAX));
        let error = node.runtime.create(request).await.expect_err("is refused");
        let text = error.to_string();
        assert!(text.contains(&format!("ns/{}", name(typ))), "{text}");
    }
    assert_eq!(node.traces(), before);
    node.finish().await;
}
