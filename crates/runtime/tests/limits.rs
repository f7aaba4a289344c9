//! Resource limits.

use crate::support;

use std::fs;

use oci_spec::runtime::{
    LinuxCpu, LinuxDeviceBuilder, LinuxDeviceCgroupBuilder, LinuxDeviceType, LinuxMemory,
    LinuxPids, LinuxResources, PosixRlimitBuilder, PosixRlimitType,
};
use shoal_runtime::{CreateRequest, OperationError, StartError};
use support::{Node, cgroup_roots, within};

fn resources(request: &mut CreateRequest) -> &mut LinuxResources {
    let linux = request.spec.linux_mut().as_mut().expect("linux");
    linux.resources_mut().as_mut().expect("resources")
}

/// The content of the first of these files in any of the container's groups.
fn limit(node: &Node, id: &str, files: &[&str]) -> String {
    let groups = cgroup_roots()
        .into_iter()
        .map(|root| root.join(&node.config.cgroup_parent).join(id));
    let mut texts = groups.flat_map(|group| {
        files
            .iter()
            .filter_map(|file| fs::read_to_string(group.join(file)).ok())
            .collect::<Vec<_>>()
    });
    texts
        .next()
        .unwrap_or_else(|| panic!("none of {files:?}"))
        .trim()
        .to_owned()
}

#[tokio::test]
async fn an_oom_kill_is_reported() {
    let node = Node::start().await;
    let mut request = node.shell("x=a; while :; do x=$x$x; done");
    let mut memory = LinuxMemory::default();
    memory.set_limit(Some(16 << 20)).set_swap(Some(16 << 20));
    resources(&mut request).set_memory(Some(memory));
    let id = node.run(request).await;
    let status = within(node.runtime.wait(&id)).await.expect("ends");
    assert_eq!((status.code, status.oom_killed), (137, true));
    node.finish().await;
}

#[tokio::test]
async fn the_pid_limit_is_enforced() {
    let node = Node::start().await;
    let mut request = node.shell("for i in 1 2 3 4 5 6 7 8; do sleep 100 & done 2>&1; echo all");
    let mut pids = LinuxPids::default();
    pids.set_limit(4);
    resources(&mut request).set_pids(Some(pids));
    let (_, text) = node.output(request).await;
    assert!(
        text.contains("can't fork") && !text.contains("all"),
        "{text}"
    );
    node.finish().await;
}

#[tokio::test]
async fn exited_processes_do_not_count_toward_the_pid_limit() {
    let node = Node::start().await;
    let script = "sleep 100 & a=$!; sleep 100 & b=$!; \
        sh -c 'sleep 100 & wait' 2>&1 || echo refused; kill $a $b; wait; sleep 0 && echo recovered";
    let mut request = node.shell(script);
    let mut pids = LinuxPids::default();
    pids.set_limit(4);
    resources(&mut request).set_pids(Some(pids));
    let (status, text) = node.output(request).await;
    assert_eq!(status.code, 0, "{text}");
    assert!(text.ends_with("refused\nrecovered\n"), "{text}");
    node.finish().await;
}

#[tokio::test]
async fn a_container_cannot_start_if_its_pid_limit_is_too_low() {
    let node = Node::start().await;
    let mut request = node.shell("echo never");
    request.init = true;
    let mut pids = LinuxPids::default();
    pids.set_limit(1);
    resources(&mut request).set_pids(Some(pids));
    let id = request.id.clone();
    node.runtime
        .create(request)
        .await
        .expect("create the container");
    let error = node.runtime.start(&id).await.expect_err("cannot fork");
    let StartError::Exec { message, .. } = &error else {
        panic!("{error:?}");
    };
    assert!(
        message.contains("failed to fork the command from init: resource temporarily unavailable"),
        "{message}"
    );
    node.finish().await;
}

#[tokio::test]
async fn the_swap_limit_applies_to_memory_and_swap_combined() {
    let node = Node::start().await;
    let mut request = node.request(&["sleep", "100"]);
    let mut memory = LinuxMemory::default();
    memory.set_limit(Some(16 << 20)).set_swap(Some(48 << 20));
    resources(&mut request).set_memory(Some(memory));
    let id = node.run(request).await;
    let both = (48 << 20).to_string();
    let alone = (32 << 20).to_string();
    let files = ["memory.memsw.limit_in_bytes", "memory.swap.max"];
    let swap = limit(&node, &id, &files);
    assert!(swap == both || swap == alone, "{swap}");
    node.finish().await;
}

#[tokio::test]
async fn only_granted_devices_can_be_used() {
    // The granted device is tun, which needs no privileges. The other is the host's memory.
    let node = Node::start().await;
    let script = "stat -c '%u:%g %a %t:%T' /dev/mine; head -c 0 /dev/mine && echo opened; \
        mknod /dev/other c 1 1; head -c 0 /dev/other 2>&1";
    let mut request = node.shell(script);
    let linux = request.spec.linux_mut().as_mut().expect("linux");
    let device = LinuxDeviceBuilder::default()
        .path("/dev/mine")
        .typ(LinuxDeviceType::C)
        .major(10)
        .minor(200)
        .file_mode(0o640_u32)
        .uid(0_u32)
        .gid(1001_u32)
        .build();
    linux.set_devices(Some(vec![device.expect("a device")]));
    let rule = LinuxDeviceCgroupBuilder::default()
        .allow(true)
        .typ(LinuxDeviceType::C)
        .major(10_i64)
        .minor(200_i64)
        .access("r")
        .build();
    let rules = resources(&mut request).devices_mut().as_mut();
    rules.expect("rules").push(rule.expect("a rule"));
    let (_, text) = node.output(request).await;
    let expected = "0:1001 640 a:c8\nopened\nhead: /dev/other: Operation not permitted\n";
    assert_eq!(text, expected);
    node.finish().await;
}

#[tokio::test]
async fn cpu_limits_are_written_to_the_containers_cgroup() {
    let node = Node::start().await;
    let mut request = node.request(&["sleep", "100"]);
    let mut cpu = LinuxCpu::default();
    cpu.set_quota(Some(50_000))
        .set_period(Some(100_000))
        .set_shares(Some(512))
        .set_cpus(Some("0".to_owned()));
    resources(&mut request).set_cpu(Some(cpu));
    let id = node.run(request).await;
    let quota = limit(&node, &id, &["cpu.cfs_quota_us", "cpu.max"]);
    assert!(quota == "50000" || quota == "50000 100000", "{quota}");
    let shares = limit(&node, &id, &["cpu.shares", "cpu.weight"]);
    assert!(shares == "512" || shares == "59", "{shares}");
    assert_eq!(limit(&node, &id, &["cpuset.cpus"]), "0");
    node.finish().await;
}

#[tokio::test]
async fn rlimits_and_the_oom_score_are_applied_to_the_container_process() {
    let node = Node::start().await;
    let mut request = node.shell("ulimit -n; cat /proc/self/oom_score_adj");
    let process = request.spec.process_mut().as_mut().expect("process");
    let files = PosixRlimitBuilder::default()
        .typ(PosixRlimitType::RlimitNofile)
        .soft(64_u64)
        .hard(128_u64)
        .build()
        .expect("a limit");
    process
        .set_rlimits(Some(vec![files]))
        .set_oom_score_adj(Some(500));
    let (_, text) = node.output(request).await;
    assert_eq!(text, "64\n500\n");
    let (_, text) = node
        .output(node.shell("cat /proc/self/oom_score_adj"))
        .await;
    assert_eq!(text, "0\n");
    node.finish().await;
}

#[tokio::test]
async fn setting_a_sysctl_in_a_container_does_not_affect_the_host() {
    let node = Node::start().await;
    let before = fs::read_to_string("/proc/sys/net/ipv4/ip_default_ttl").expect("a value");
    let mut request = node.shell("cat /proc/sys/net/ipv4/ip_default_ttl");
    let linux = request.spec.linux_mut().as_mut().expect("linux");
    linux.set_sysctl(Some(
        [("net.ipv4.ip_default_ttl".to_owned(), "77".to_owned())].into(),
    ));
    assert_eq!(node.output(request).await.1, "77\n");
    assert_eq!(
        fs::read_to_string("/proc/sys/net/ipv4/ip_default_ttl").expect("a value"),
        before
    );
    node.finish().await;
}

#[tokio::test]
async fn the_default_nofile_limit_never_exceeds_the_limit_of_the_supervisor() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    let hard = maximum.map_or(524_288, |limit| limit.min(524_288));
    for (own, soft) in [(4000, 1024), (900, 900)] {
        let limit = Rlimit {
            current: Some(own),
            maximum,
        };
        setrlimit(Resource::Nofile, limit).expect("is lowered");
        let node = Node::start().await;
        for _ in 0..2 {
            let (_, text) = node.output(node.shell("ulimit -Sn; ulimit -Hn")).await;
            assert_eq!(text, format!("{soft}\n{hard}\n"));
            node.runtime
                .upgrade(&node.config.supervisor_exe)
                .await
                .expect("goes on");
        }
        node.finish().await;
    }
}

#[tokio::test]
async fn the_hosts_file_is_stored_outside_the_runtime_directory() {
    let node = Node::start().await;
    let script = "for name in hosts hostname resolv.conf; do \
        head -c 1000000 /dev/zero >> /etc/$name || echo $name; done; exec sleep 1000";
    let mut request = node.shell(script);
    request.etc.hosts = b"x".to_vec();
    let id = node.run(request).await;
    let etc = node.config.state_root.join("containers").join(&id);
    let length = |name: &str| std::fs::metadata(etc.join(name)).map_or(0, |data| data.len());
    support::wait_for("the appended bytes", || length("resolv.conf") > 1_000_000).await;
    assert_eq!(length("hosts"), 1_000_001);
    let bundle = node.config.exec_root.join("containers").join(&id);
    for entry in std::fs::read_dir(bundle).expect("a bundle").flatten() {
        assert!(entry.metadata().expect("metadata").len() < 100_000);
    }
    node.finish().await;
}

#[tokio::test]
async fn limits_can_be_changed_while_a_container_runs() {
    let node = Node::start().await;
    let mut request = node.shell("sleep 1000 & echo forked; exec sleep 1000");
    let mut memory = LinuxMemory::default();
    memory.set_limit(Some(16 << 20)).set_swap(Some(32 << 20));
    let mut cpu = LinuxCpu::default();
    cpu.set_quota(Some(50_000)).set_period(Some(200_000));
    resources(&mut request)
        .set_memory(Some(memory))
        .set_cpu(Some(cpu));
    let id = node.run(request).await;
    node.wait_for_output(&id, "forked").await;

    // Raise the limit above the current memory and swap limit, then lower it.
    for size in [64 << 20, 20 << 20] {
        let mut memory = LinuxMemory::default();
        memory.set_limit(Some(size)).set_swap(Some(size));
        let mut cpu = LinuxCpu::default();
        cpu.set_quota(Some(70_000)).set_cpus(Some("0".to_owned()));
        let mut pids = LinuxPids::default();
        pids.set_limit(55);
        let mut change = LinuxResources::default();
        change
            .set_memory(Some(memory))
            .set_cpu(Some(cpu))
            .set_pids(Some(pids));
        node.runtime.update(&id, &change).await.expect("is changed");
        let known = node.runtime.statistics(&id).await.expect("statistics");
        assert_eq!(known.memory.limit, Some(size.cast_unsigned()));
        assert_eq!(known.pids_limit, Some(55));
    }
    let quota = limit(&node, &id, &["cpu.cfs_quota_us", "cpu.max"]);
    assert!(quota == "70000" || quota == "70000 200000", "{quota}");
    assert_eq!(limit(&node, &id, &["cpuset.cpus"]), "0");
    let processes = node.runtime.processes(&id).await.expect("a list");
    assert_eq!(processes.len(), 2);
    for pid in processes {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("a status");
        assert!(status.contains("Cpus_allowed_list:\t0\n"), "{status}");
    }
    let command = ["cat", "/proc/self/status"].map(str::to_owned);
    let later = shoal_runtime::ExecSpec {
        args: command.into(),
        output_limit: 4096,
        ..shoal_runtime::ExecSpec::default()
    };
    let later = node.runtime.exec(&id, later).await.expect("runs").output;
    let status = String::from_utf8(later).expect("UTF-8");
    assert!(status.contains("Cpus_allowed_list:\t0\n"), "{status}");
    let mut rules = LinuxResources::default();
    rules.set_devices(resources(&mut node.shell("true")).devices().clone());
    let error = node.runtime.update(&id, &rules).await;
    let error = error.expect_err("is refused").to_string();
    assert!(error.contains("linux.resources.devices"), "{error}");
    node.finish().await;
}

#[tokio::test]
async fn resource_usage_is_reported() {
    let node = Node::start().await;
    let script = "x=$(yes | head -c 8000000 | wc -c); echo $x; exec sleep 1000";
    let id = node.run(node.shell(script)).await;
    node.wait_for_output(&id, "8000000").await;
    let known = node.runtime.statistics(&id).await.expect("statistics");
    let time = &known.cpu;
    assert!(time.total > 1_000_000 && time.user + time.kernel > 1_000_000);
    assert!(time.total < 60_000_000_000 && time.online > 0, "{time:?}");
    assert!(known.memory.usage > 4096 && !known.memory.details.is_empty());
    assert!(known.memory.highest_usage >= Some(known.memory.usage));
    assert_eq!((known.memory.limit, known.pids_limit), (None, None));
    assert_eq!(known.pids, 1);
    node.runtime.kill(&id).await.expect("kill the container");
    within(node.runtime.wait(&id)).await.expect("ends");
    let error = node.runtime.statistics(&id).await.expect_err("has ended");
    assert!(matches!(error, OperationError::State(_)), "{error}");
    let error = node.runtime.processes(&support::fresh_id()).await;
    assert!(matches!(error, Err(OperationError::NotFound(_))));
    node.finish().await;
}
