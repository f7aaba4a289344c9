//! Containers in prepared sandboxes behave like any others, and sandboxes do not leak.

use crate::support;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use shoal_runtime::{CreateRequest, Keep};
use support::{Node, alive, wait_for, within};

/// Prints a container's environment, except the parts that vary between containers.
const PROBE: &str = r#"
hostname; id; pwd; env | sort; ulimit -a
grep -E '^(Cap|NoNewPrivs|Seccomp|Groups|Uid)' /proc/self/status
cat /proc/self/oom_score_adj /proc/sys/kernel/msgmax /proc/sys/net/ipv4/ip_default_ttl
cat /proc/self/cgroup /etc/hostname /etc/hosts /etc/resolv.conf /secret
awk '{ gsub(/upperdir=[^ ]*|workdir=[^ ]*/, ""); print $4, $5, $6, $(NF-2), $NF }' /proc/self/mountinfo | sed 's/lowerdir=[^ ]*//; s/size=[0-9]*k//; s/inode64//'
ls -l /dev /dev/pts /dev/shm /dev/mqueue | awk '{ print $1, $3, $4, $5, $6, $NF }' | grep -v '^total'
ls /proc/self/fd | wc -l; ls /sys /sys/fs/cgroup / /proc/1/task; ls /proc/acpi /proc/scsi /sys/firmware
head -c 1 /proc/kcore | wc -c; cat /proc/keys | wc -c
for path in /sys/x /proc/sys/kernel/msgmax /proc/bus/x; do (echo 1 > $path) 2>&1 | sed 's/.*: //'; done
ip link | grep -c '^[0-9]'; ip addr show lo | grep -c 127.0.0.1
cat /sys/fs/cgroup/memory/memory.limit_in_bytes /sys/fs/cgroup/pids/pids.max /sys/fs/cgroup/memory.max /sys/fs/cgroup/pids.max 2>/dev/null
readlink /proc/1/exe; processes=$(ps -o pid,comm); echo "$processes" | grep -c .
"#;

fn probe(node: &Node) -> CreateRequest {
    let mut request = node.shell(PROBE);
    let linux = request.spec.linux_mut().as_mut().expect("a linux section");
    let sysctls = [("kernel.msgmax", "4242"), ("net.ipv4.ip_default_ttl", "42")];
    let sysctls = sysctls.map(|(key, value)| (key.to_owned(), value.to_owned()));
    linux.set_sysctl(Some(sysctls.into()));
    let mut resources = serde_json::to_value(linux.resources()).expect("JSON");
    resources["memory"] = serde_json::json!({ "limit": 33_554_432 });
    resources["pids"] = serde_json::json!({ "limit": 77 });
    linux.set_resources(serde_json::from_value(resources).expect("resources"));
    request.files.push(shoal_runtime::ContainerFile {
        target: "/secret".to_owned(),
        data: b"a secret\n".to_vec(),
        uid: 0,
        gid: 0,
        mode: 0o444,
    });
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn creating_a_sandbox_in_advance_does_not_change_container_behavior() {
    let node = Node::start().await;
    let first = node.run(probe(&node)).await;
    assert!(!node.is_of_sandbox(&first));
    within(node.runtime.wait(&first)).await.expect("ends");
    // Ignore the order of mounts and the directory names.
    let lines = |text: String, id: &str| {
        let text = text.replace(id, "ID");
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    let at_once = node.text(&first).await;
    let second = node.run_in_sandbox(|| probe(&node)).await;
    within(node.runtime.wait(&second)).await.expect("ends");
    let in_sandbox = node.text(&second).await;
    for said in [
        "box",
        "4242\n",
        "42\n",
        "33554432",
        "77",
        "a secret",
        "127.0.0.11",
    ] {
        assert!(at_once.contains(said), "{said:?} is not in {at_once}");
    }
    assert_eq!(lines(in_sandbox, &second), lines(at_once, &first));
    node.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prewarmed_container_cannot_see_the_files_of_earlier_containers() {
    let node = Node::start().await;
    let script = "cat /dev/shm/* /tmp/* /dev/left 2>&1; echo x > /dev/shm/left; echo x > /tmp/left; \
                  mknod /dev/left p; hostname; echo done";
    let shell = || node.shell(script);
    for _ in 0..3 {
        let id = node.run_in_sandbox(shell).await;
        within(node.runtime.wait(&id)).await.expect("ends");
        let text = node.text(&id).await;
        assert_eq!(text.matches("No such file").count(), 3, "{text}");
        assert!(text.ends_with("box\ndone\n"), "{text}");
        node.runtime
            .delete(&id)
            .await
            .expect("delete the container");
    }
    node.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_container_keeps_its_files_in_a_pooled_sandbox() {
    let node = Node::start().await;
    let id = node
        .run(node.shell("echo kept > /file; echo x >> /etc/hosts"))
        .await;
    within(node.runtime.wait(&id)).await.expect("ends");
    let again = || CreateRequest {
        id: id.clone(),
        ..node.shell("cat /file /etc/hosts")
    };
    let keep = Keep {
        layer: true,
        log: false,
    };
    within(Box::pin(async {
        loop {
            let kept = node.runtime.delete_keeping(&id, keep).await;
            kept.expect("delete the container");
            node.run(again()).await;
            node.runtime.wait(&id).await.expect("ends");
            if node.is_of_sandbox(&id) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }))
    .await;
    let text = node.text(&id).await;
    assert!(text.starts_with("kept\n") && !text.contains('x'), "{text}");
    node.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prewarmed_container_can_use_a_newly_mounted_filesystem() {
    let node = Node::start().await;
    let volume = node.layers.join("volume");
    fs::create_dir(&volume).expect("a directory");
    let id = node.run_in_sandbox(|| node.shell("true")).await;
    node.runtime
        .delete(&id)
        .await
        .expect("delete the container");
    wait_for("the next sandbox", || !node.sandboxes().is_empty()).await;
    let mount = |arguments: &[&str]| {
        let status = std::process::Command::new("mount").args(arguments).status();
        assert!(status.expect("mount runs").success());
    };
    let path = volume.to_str().expect("UTF-8");
    mount(&["-t", "tmpfs", "later", path]);
    fs::write(volume.join("file"), "later\n").expect("a file");
    let request = || {
        let mut request = node.shell("cat /data/file");
        let mount = bind(path);
        let mounts = request.spec.mounts_mut().as_mut().expect("mounts");
        mounts.push(mount);
        request
    };
    let id = node.run_in_sandbox(request).await;
    within(node.runtime.wait(&id)).await.expect("ends");
    let text = node.text(&id).await;
    node.runtime
        .delete(&id)
        .await
        .expect("delete the container");
    let unmounted = std::process::Command::new("umount").arg(path).status();
    assert!(unmounted.expect("umount runs").success());
    assert_eq!(text, "later\n");
    fs::remove_dir(&volume).expect("nothing holds it");
    node.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prewarmed_container_can_switch_to_a_different_image() {
    let (base, other) = (["base"].as_slice(), ["top", "base"].as_slice());
    // The cases are a different image, the same image, and the same image with a recreated layer.
    for (expected, content) in [(base, "old"), (other, "old"), (other, "new")] {
        // Retry, because the sandbox may not have been ready yet.
        while !within(Box::pin(is_served(expected, other, content))).await {}
    }
}

/// Runs a container with the layers `asked` while all sandboxes have the layers `expected` mounted.
/// The layer `top` contains `content`. Returns whether a sandbox was used.
async fn is_served(expected: &[&str], asked: &[&str], content: &str) -> bool {
    let node = Node::start().await;
    let image = |lower: &[&str]| {
        let mut request = node.shell("cat /which; ls -d /only-*; touch /written && ls -d /writ*");
        request.rootfs.lower = lower.iter().map(|name| (*name).to_owned()).collect();
        request
    };
    let top = node.layers.join("top");
    let make_top = |content: &str| {
        fs::create_dir(&top).expect("a directory");
        fs::write(top.join("which"), format!("{content}\n")).expect("a file");
        fs::write(top.join(format!("only-{content}")), "").expect("a file");
    };
    make_top("old");
    let first = node.run(image(expected)).await;
    wait_for("a sandbox with its root", || has_root(&node)).await;
    if content != "old" {
        fs::remove_dir_all(&top).expect("is removed");
        make_top(content);
    }
    let id = node.run(image(asked)).await;
    let used = node.is_of_sandbox(&id);
    for id in [&first, &id] {
        node.runtime.wait(id).await.expect("ends");
    }
    let text = node.text(&id).await;
    assert_eq!(text, format!("{content}\n/only-{content}\n/written\n"));
    node.finish().await;
    used
}

/// Whether there is a sandbox that has its container's root mounted.
fn has_root(node: &Node) -> bool {
    let has_root = |pid: &str| {
        let mounts = fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
        let is_root = |line: &str| line.contains(" /root ") && line.contains(" - overlay ");
        mounts.lines().any(is_root)
    };
    let processes = node.sandboxes().into_iter().flat_map(|sandbox| {
        let name = sandbox.file_name().expect("a name").to_owned();
        let group = node.config.cgroup_parent.clone();
        let roots = support::cgroup_roots().into_iter();
        roots.map(move |root| root.join(&group).join(&name).join("cgroup.procs"))
    });
    let processes = processes.map(|path| fs::read_to_string(path).unwrap_or_default());
    processes.into_iter().any(|pids| pids.lines().any(has_root))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_prewarmed_container_is_replaced_at_startup() {
    let node = Node::start().await;
    let first = node.run(node.shell("true")).await;
    wait_for("a sandbox with its root", || has_root(&node)).await;
    node.runtime.wait(&first).await.expect("ends");
    within(Box::pin(async {
        loop {
            let sandboxes = node.sandboxes();
            for sandbox in &sandboxes {
                // Block a file that is written after the sandbox has received the plan.
                let _ = fs::create_dir(sandbox.join("confinement.json"));
            }
            let id = node
                .run(node.shell("touch /file && cat /etc/hostname"))
                .await;
            let status = node.runtime.wait(&id).await.expect("ends");
            assert_eq!((status.code, node.text(&id).await.as_str()), (0, "box\n"));
            // A sandbox that was not ready still exists, and a new one may have been created.
            if !node.is_of_sandbox(&id) && !sandboxes.iter().all(|sandbox| sandbox.exists()) {
                return;
            }
        }
    }))
    .await;
    node.finish().await;
}

fn bind(source: &str) -> oci_spec::runtime::Mount {
    oci_spec::runtime::MountBuilder::default()
        .destination("/data")
        .typ("bind")
        .source(source)
        .options(vec!["rbind".to_owned()])
        .build()
        .expect("a mount")
}

#[tokio::test(flavor = "multi_thread")]
async fn prewarmed_containers_are_removed_after_a_crash_only_if_unused() {
    let node = Node::start().await;
    let id = node
        .run_in_sandbox(|| node.shell("echo up; sleep 1000"))
        .await;
    node.wait_for_output(&id, "up").await;
    wait_for("the next sandbox", || !node.sandboxes().is_empty()).await;
    let mut left = node.sandboxes();
    let data = node.config.state_root.join("containers");
    let data_of = |bundle: &PathBuf| data.join(bundle.file_name().expect("a name"));
    left.extend(left.iter().map(data_of).collect::<Vec<_>>());
    // Simulate a reboot, which removes the bundle.
    left.push(data.join("warm-left"));
    fs::create_dir_all(data.join("warm-left/upper")).expect("a directory");
    let old = node.kill_supervisor().await;
    node.new_supervisor_than(old).await;
    wait_for("the old sandboxes' end", || {
        !left.iter().any(|path| path.exists())
    })
    .await;
    let state = node
        .runtime
        .state(&id)
        .await
        .expect("an answer")
        .expect("a container");
    let shoal_runtime::Phase::Running(started) = state.phase else {
        panic!("{id} does not run: {state:?}");
    };
    let left = node.runtime.kill(&id).await;
    left.expect("kill the container");
    let status = within(node.runtime.wait(&id)).await.expect("ends");
    assert_eq!(status.code, 137);
    assert!(!alive(started.pid));
    node.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_supervisor_discards_a_prepared_sandbox_whose_process_was_killed() {
    let node = Node::start().await;
    let id = node.run_in_sandbox(|| node.shell("true")).await;
    node.runtime
        .delete(&id)
        .await
        .expect("delete the container");
    wait_for("the next sandbox", || !node.sandboxes().is_empty()).await;
    let killed = node.sandboxes();
    wait_for("the killed sandboxes to be removed", || {
        for sandbox in &killed {
            let name = sandbox.file_name().expect("a name");
            for root in support::cgroup_roots() {
                let group = root.join(&node.config.cgroup_parent).join(name);
                // Only cgroup v2 has this file, and a new sandbox may not have joined the cgroup
                // yet.
                let _ = fs::write(group.join("cgroup.kill"), "1");
            }
        }
        !killed.iter().any(|sandbox| sandbox.exists())
    })
    .await;
    let (status, text) = node.output(node.shell("echo fine")).await;
    assert_eq!((status.code, text.as_str()), (0, "fine\n"));
    node.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrading_the_supervisor_removes_unused_sandboxes() {
    let node = Node::start().await;
    let id = node
        .run_in_sandbox(|| node.shell("echo up; sleep 1000"))
        .await;
    wait_for("the next sandbox", || !node.sandboxes().is_empty()).await;
    let before = node.sandboxes();
    let pid = node.runtime.supervisor_pid().await.expect("a supervisor");
    let exe = node.config.supervisor_exe.clone();
    node.runtime.upgrade(&exe).await.expect("is upgraded");
    assert_eq!(node.runtime.supervisor_pid().await, Some(pid));
    assert!(!before.iter().any(|path| path.exists()), "{before:?}");
    let zombies = support::pids().into_iter().filter(|other| {
        let stat = fs::read_to_string(format!("/proc/{other}/stat")).unwrap_or_default();
        let rest = stat.rsplit_once(") ").map(|(_, rest)| rest.to_owned());
        rest.is_some_and(|rest| rest.starts_with(&format!("Z {pid} ")))
    });
    assert_eq!(zombies.collect::<Vec<_>>(), Vec::<u32>::new());
    node.runtime.kill(&id).await.expect("kill the container");
    assert_eq!(
        within(node.runtime.wait(&id)).await.expect("ends").code,
        137
    );
    node.finish().await;
}
