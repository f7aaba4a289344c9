//! Each security option grants only the access that it names.

use std::{collections::BTreeSet, fs};

use cluster_tests::{
    Host,
    line::{docker, load_busybox},
};

const NAMESPACES: [&str; 6] = ["cgroup", "ipc", "mnt", "net", "pid", "uts"];

fn host() -> Host {
    let mut host = Host::new().unwrap();
    host.start();
    load_busybox(&host);
    host
}

/// Runs `script` in a container, and returns its exit code and output.
fn run(host: &Host, flags: &str, script: &str) -> (i32, String) {
    let mut words = vec!["run", "--rm", "--pull", "never"];
    words.extend(flags.split_whitespace());
    let output = host.try_docker(&[&words[..], &["busybox:1", "sh", "-c", script]].concat());
    let code = output.status.code().unwrap();
    (code, output.stdout + &output.stderr)
}

/// Which namespaces a container shares with the daemon.
fn shared(host: &Host, flags: &str) -> BTreeSet<&'static str> {
    let links = NAMESPACES.map(|name| format!("readlink /proc/self/ns/{name}"));
    let (code, said) = run(host, flags, &links.join(";"));
    assert_eq!(code, 0, "{flags}: {said}");
    let own = |name: &str| {
        let link = fs::read_link(format!("/proc/{}/ns/{name}", host.daemon_pid())).unwrap();
        link.to_str().unwrap().to_owned()
    };
    let pairs = NAMESPACES.into_iter().zip(said.lines());
    let same = pairs.filter(|(name, inside)| own(name) == *inside);
    same.map(|(name, _)| name).collect()
}

#[test]
fn a_container_shares_only_the_requested_host_namespaces() {
    let host = host();
    for (flags, expected) in [
        ("", &[][..]),
        ("--cap-add ALL --security-opt seccomp=unconfined", &[]),
        ("--pid host", &["pid"]),
        ("--ipc host", &["ipc"]),
        ("--uts host", &["uts"]),
        ("--network host", &["net"]),
        ("--cgroupns host", &["cgroup"]),
        ("--pid host --network host", &["net", "pid"]),
    ] {
        let expected: BTreeSet<&str> = expected.iter().copied().collect();
        assert_eq!(shared(&host, flags), expected, "{flags}");
    }
    // Even a privileged container has its own mount and PID namespaces.
    assert!(!shared(&host, "--privileged").contains("mnt"));
    assert!(!shared(&host, "--privileged").contains("pid"));
}

#[test]
fn a_container_joins_only_the_requested_namespaces_of_another_container() {
    let host = host();
    docker(
        &host,
        "run --detach --pull never --name first --ipc shareable busybox:1 sleep 1000",
    );
    let of = |container: &str, name: &str| {
        let link = format!("exec {container} readlink /proc/self/ns/{name}");
        docker(&host, &link)
    };
    for (flags, expected) in [
        ("--pid container:first", "pid"),
        ("--ipc container:first", "ipc"),
        ("--network container:first", "net"),
    ] {
        let line = format!("run --detach --pull never --name second {flags} busybox:1 sleep 1000");
        docker(&host, &line);
        for name in NAMESPACES {
            let same = of("first", name) == of("second", name);
            assert_eq!(same, name == expected, "{flags}: {name}");
        }
        docker(&host, "rm --force second");
    }
}

#[test]
fn containers_obey_their_configured_capabilities_and_resource_limits() {
    let host = host();
    let memory = "cat /dev/zero | head -c 90000000 | tail -c 80000000 >/dev/null";
    // Each row has an operation, an option that allows it, and an option that does not.
    for (attempt, allowed, refused) in [
        (
            "mount -t tmpfs none /tmp",
            "--privileged",
            "--cap-add NET_ADMIN",
        ),
        ("hostname other", "--privileged", "--cap-add SYS_TIME"),
        (
            "ip link set lo mtu 1400",
            "--cap-add NET_ADMIN",
            "--cap-add SYS_TIME",
        ),
        ("echo x >/file", "--tmpfs /tmp", "--read-only"),
        (
            "echo 1 >/proc/sys/net/ipv4/ip_forward",
            "--privileged",
            "--cap-add ALL",
        ),
        ("chown 5 /tmp", "", "--cap-drop CHOWN"),
        ("chown 5 /tmp", "--cap-drop ALL --cap-add CHOWN", "--user 7"),
        (
            "mknod /tmp/null c 1 3 && echo x >/tmp/null",
            "",
            "--cap-drop MKNOD",
        ),
        (
            "mkdir /sys/fs/cgroup/made || mkdir /sys/fs/cgroup/pids/made",
            "--privileged",
            "",
        ),
        ("dd if=/dev/kmsg count=0", "--privileged", "--cap-add ALL"),
        (
            "sleep 60 & sleep 60 & sleep 60 & true",
            "--pids-limit 9",
            "--pids-limit 3",
        ),
        (memory, "--memory 200m", "--memory 20m"),
        (
            "head -c 3000000 /dev/zero >/dev/shm/x",
            "--shm-size 4m",
            "--shm-size 1m",
        ),
        ("exec 9>/tmp/x", "--ulimit nofile=20", "--ulimit nofile=9"),
    ] {
        let (code, said) = run(&host, allowed, attempt);
        assert_eq!(code, 0, "{attempt} with {allowed:?}: {said}");
        let (code, said) = run(&host, refused, attempt);
        assert_ne!(code, 0, "{attempt} with {refused:?}: {said}");
    }
    let hostname = fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    assert_ne!(hostname.trim(), "other", "the host was renamed");
}

#[test]
fn a_container_cannot_see_the_daemon_socket_or_keys() {
    let host = host();
    let places = [host.data_root(), host.path("run"), host.path("shoal.sock")];
    for flags in ["", "--privileged", "--network host", "--pid host"] {
        let script = places
            .each_ref()
            .map(|path| format!("test -e {path} && echo {path}"));
        let (_, said) = run(&host, flags, &format!("{}; true", script.join(";")));
        assert_eq!(said, "", "{flags}");
    }
}
