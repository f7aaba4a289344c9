//! Programs that manage cgroups and containers themselves: systemd and dockerd.

use std::fs;

use cluster_tests::{
    Host, busybox_tar,
    line::{docker, try_docker},
    wait_for,
};

use crate::containers::programs_slow::{docker_with, host_with_image};

/// Returns the host's view of the cgroups of a container's first process.
fn cgroups(host: &Host, name: &str) -> Vec<String> {
    let pid = docker_with(host, "inspect --format {{.State.Pid}}", name);
    let lines = fs::read_to_string(format!("/proc/{}/cgroup", pid.trim())).unwrap();
    lines.lines().map(str::to_owned).collect()
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn systemd_boots_and_halts_in_a_container() {
    let host = host_with_image("systems");
    // The container is privileged: these units would change the settings of the host's kernel.
    let masked = [
        "systemd-sysctl.service",
        "systemd-binfmt.service",
        "systemd-modules-load.service",
        "getty.target",
        "docker.service",
        "docker.socket",
        "containerd.service",
    ];
    let masked = masked.map(|unit| format!("systemd.mask={unit}")).join(" ");
    for (name, port) in [("one", 8081), ("two", 8082)] {
        let flags = "--privileged --tmpfs /run --env container=docker --stop-signal SIGRTMIN+3";
        docker(
            &host,
            &format!("run -d --name {name} -p {port}:80 {flags} systems /sbin/init {masked}"),
        );
        let page = || host.get(&format!("http://127.0.0.1:{port}/"));
        wait_for("systemd to start nginx", page, Result::is_ok).unwrap();
    }
    let two = cgroups(&host, "two");
    let scopes: Vec<String> = cgroups(&host, "one")
        .into_iter()
        .filter(|line| line.ends_with("/init.scope"))
        .collect();
    assert!(!scopes.is_empty());
    assert!(scopes.iter().all(|scope| !two.contains(scope)), "{two:?}");

    docker(&host, "stop --timeout 50 one two");
    for code in docker(&host, "wait one two").lines() {
        assert_ne!(code, "137", "systemd was killed");
    }
    docker(&host, "rm one two");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn docker_in_docker_can_run_a_container_with_a_memory_limit() {
    let host = host_with_image("systems");
    // With cgroup v2, a cgroup can delegate its controllers only when it has no processes.
    let start = "if [ -f /sys/fs/cgroup/cgroup.controllers ]; then
                     mkdir /sys/fs/cgroup/init && echo $$ >/sys/fs/cgroup/init/cgroup.procs
                     sed 's/[a-z_]*/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
                 fi
                 exec dockerd --iptables=false --bridge=none";
    let image = busybox_tar(host.dir()).unwrap();
    let run = format!(
        "run -d --name dind --privileged -v /var/lib/docker -v {}:/busybox.tar:ro systems sh -c",
        image.display()
    );
    docker_with(&host, &run, start);
    let started = || {
        let info = try_docker(&host, "exec dind docker info");
        (info.status.success(), try_docker(&host, "logs dind").stderr)
    };
    wait_for("dockerd", started, |(answers, _log)| *answers);

    docker(&host, "exec dind docker import /busybox.tar inner");
    let limit = docker_with(
        &host,
        "exec dind docker run --rm --pull never --network none --memory 32m inner sh -c",
        "cd /sys/fs/cgroup; cat memory.max 2>/dev/null || cat memory/memory.limit_in_bytes",
    );
    assert_eq!(limit, "33554432\n");
    docker(&host, "stop dind");
    assert_eq!(docker(&host, "wait dind"), "0\n");
    docker(&host, "rm --volumes dind");
}
