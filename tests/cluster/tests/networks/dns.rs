//! DNS in containers: while the daemon is away, and behind another container.

use std::{
    fs, net::UdpSocket, os::unix::fs::MetadataExt, process::Command, thread, time::Duration,
};

use cluster_tests::{Host, another_build, line::shoal, send, wait_for};
use nix::{
    sched::{CloneFlags, setns},
    sys::signal::Signal,
};

use crate::build::host;

/// Requests `http://web/` forever, and appends `ok` or the error to `/tmp/results`. A lookup that is lost once counts as an error,
/// because it takes longer than the timeout.
pub(crate) const REQUESTS: &str = "until wget -qO /dev/null http://web/; do sleep 0.1; done; \
    while :; do timeout 20 wget -qO /dev/null http://web/ && echo ok || echo failed; sleep 0.02; done >>/tmp/results 2>&1";
pub(crate) const NO_RETRY: &str = "--dns-option=timeout:30";

/// Waits for five more requests of the container with this PID, and fails if any request so far has failed.
#[track_caller]
pub(crate) fn requests_continue(pid: u32) {
    let results =
        || fs::read_to_string(format!("/proc/{pid}/root/tmp/results")).unwrap_or_default();
    let before = results().lines().count();
    let after = wait_for("more requests", results, |text| {
        text.lines().count() > before + 5
    });
    assert_eq!(after.replace("ok\n", ""), "");
}

fn pid(host: &Host, container: &str) -> u32 {
    let pid = host.shoal(&["inspect", "--format", "{{.State.Pid}}", container]);
    pid.trim().parse().unwrap()
}

/// Starts a container of busybox that runs `script`, and returns its PID.
fn start(host: &Host, name: &str, flags: &str, script: &str) -> u32 {
    let mut words = vec!["run", "-d", "--name", name];
    words.extend(flags.split_whitespace());
    words.extend(["busybox:1", "sh", "-c", script]);
    host.shoal(&words);
    pid(host, name)
}

fn exec(host: &Host, container: &str, script: &str) -> String {
    host.try_shoal(&["exec", container, "sh", "-c", script])
        .stdout
}

/// Runs nft in the network namespace of a process.
fn nft(pid: u32, commands: &str) -> String {
    let mut nsenter = Command::new("nsenter");
    nsenter.args(["--target", &pid.to_string(), "--net", "nft", commands]);
    let output = nsenter.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Answers every query with 192.0.2.7, in the network namespace of a process.
fn serve_dns(pid: u32) {
    let namespace = fs::File::open(format!("/proc/{pid}/ns/net")).unwrap();
    thread::spawn(move || {
        setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
        let socket = UdpSocket::bind("0.0.0.0:53").unwrap();
        socket
            .set_read_timeout(Some(Duration::from_mins(1)))
            .unwrap();
        let mut query = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut query) {
            let header = [0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0];
            let record = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, 192, 0, 2, 7];
            let response = [&query[..2], &header, &query[12..length], &record].concat();
            socket.send_to(&response, from).unwrap();
        }
    });
}

/// Waits until the host has exactly one resolver, other than `old`, and it has dropped its privileges.
fn new_resolver(host: &Host, old: u32) -> u32 {
    let is_unprivileged = |pid: u32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        status.contains("Uid:\t65531\t65531\t65531") && status.contains("CapPrm:\t0000000000000000")
    };
    let is_new = |pids: &Vec<u32>| matches!(pids[..], [pid] if pid != old && is_unprivileged(pid));
    wait_for("a new resolver", || host.resolver_pids(), is_new)[0]
}

#[test]
fn container_dns_keeps_working_while_the_daemon_is_killed_or_upgraded() {
    let mut host = host();
    shoal(&host, "network create app");
    assert!(host.dns_pids().is_empty());
    shoal(&host, "run -d --name web --network app shoal/hello");
    let client = start(
        &host,
        "client",
        &format!("--network app {NO_RETRY}"),
        REQUESTS,
    );
    let doomed = start(&host, "doomed", "--network app", "exec sleep 100");
    let first = new_resolver(&host, 0);
    requests_continue(client);

    host.kill_daemon();
    send(doomed, Signal::SIGKILL);
    requests_continue(client);
    host.start();
    requests_continue(client);
    assert_eq!(host.resolver_pids(), [first]);
    let clients = || host.dns_clients();
    wait_for("the exited container's release", clients, |held| {
        held.len() == 2
    });

    host.stop_daemon();
    let build = another_build(host.dir()).unwrap();
    host.set_binary(&build);
    host.start();
    let second = new_resolver(&host, first);
    let inode = |path: &std::path::Path| fs::metadata(path).unwrap().ino();
    assert_eq!(inode(format!("/proc/{second}/exe").as_ref()), inode(&build));
    requests_continue(client);

    // A query that the resolver has already read would be lost, so the client stops first.
    shoal(&host, "rm -f client");
    send(second, Signal::SIGKILL);
    new_resolver(&host, second);
    shoal(
        &host,
        "run --rm --network app busybox:1 wget -qO /dev/null http://web/",
    );

    host.purge().unwrap();
    wait_for("the resolver's exit", || host.dns_pids(), Vec::is_empty);
}

#[test]
fn the_dns_resolver_process_exits_when_its_runtime_directory_is_removed() {
    let mut host = host();
    start(&host, "app", "", "exec sleep 100");
    new_resolver(&host, 0);
    host.kill_daemon();
    fs::remove_dir_all(host.path("run/dns")).unwrap();
    wait_for("the resolver's exit", || host.dns_pids(), Vec::is_empty);
    host.start();
    new_resolver(&host, 0);
}

#[test]
fn containers_cannot_bypass_the_firewall_of_their_vpn_gateway() {
    let host = host();
    shoal(&host, "network create --subnet 10.74.0.0/24 lan");
    let provider = start(
        &host,
        "provider",
        "--network lan --ip 10.74.0.53",
        "exec sleep 100",
    );
    serve_dns(provider);
    let count = "add table ip t; add chain ip t in { type filter hook prerouting priority 0; }; add rule ip t in counter";
    let gateway_flags = "--network lan --ip 10.74.0.9 --dns 10.74.0.53 --sysctl net.ipv4.ip_forward=1 \
        --sysctl net.ipv4.conf.all.send_redirects=0 --sysctl net.ipv4.conf.default.send_redirects=0";
    let gateway = start(&host, "gateway", gateway_flags, "exec sleep 100");
    start(
        &host,
        "inside",
        "--network container:gateway",
        "exec sleep 100",
    );
    let behind_flags = "--network lan --dns 10.74.0.53 --cap-add NET_ADMIN";
    start(&host, "behind", behind_flags, "exec sleep 100");
    shoal(&host, "exec behind ip route add 10.74.0.53 via 10.74.0.9");
    let look_up = |container: &str, name: &str| {
        exec(
            &host,
            container,
            &format!("timeout 1 nslookup -type=a {name}"),
        )
    };
    for container in ["inside", "behind"] {
        let answer = || look_up(container, "site.test");
        wait_for("the provider's answer", answer, |text| {
            text.contains("192.0.2.7")
        });
    }

    let kill_switch = "flush ruleset; add table inet k; \
        add chain inet k out { type filter hook output priority 0; policy drop; }; add rule inet k out oif lo accept; \
        add chain inet k through { type filter hook forward priority 0; policy drop; }";
    nft(gateway, kill_switch);
    nft(provider, count);
    for container in ["inside", "behind"] {
        let local = || look_up(container, "provider");
        wait_for("a local name", local, |text| text.contains("10.74.0.53"));
        let script = "ping -c 1 -W 1 10.74.0.53 & timeout 1 nslookup -type=a site.test; wait";
        assert!(!exec(&host, container, script).contains("192.0.2.7"));
    }
    let counted = nft(provider, "list table ip t");
    assert!(counted.contains("counter packets 0 "), "{counted}");
}

#[test]
fn containers_in_one_network_namespace_share_etc_hosts_and_resolv_conf() {
    let host = host();
    start(&host, "vpn", "", "exec sleep 100");
    start(&host, "app", "--network container:vpn", "exec sleep 100");
    exec(&host, "vpn", "echo nameserver 127.0.0.1 >/etc/resolv.conf");
    exec(&host, "app", "echo 192.0.2.1 extra >/etc/hosts");
    let read = "cat /etc/resolv.conf /etc/hosts";
    let expected = "nameserver 127.0.0.1\n192.0.2.1 extra\n";
    assert_eq!(
        [exec(&host, "vpn", read), exec(&host, "app", read)],
        [expected; 2]
    );
    let later = "run --rm --read-only --network container:app busybox:1";
    assert_eq!(shoal(&host, &format!("{later} {read}")), expected);
    let mounts = shoal(&host, &format!("{later} grep /etc/hosts /proc/mounts"));
    assert!(mounts.contains(" ro,"), "{mounts}");
    let paths = |name: &str| shoal(&host, &format!("inspect -f {{{{.HostsPath}}}} {name}"));
    assert_eq!(paths("app"), paths("vpn"));

    // A file that the owner mounts from the host is shared too, and a container's own mount takes precedence.
    fs::write(host.path("servers"), "nameserver 192.0.2.53\n").unwrap();
    let mount = format!("-v {}:/etc/resolv.conf:ro", host.path("servers"));
    start(&host, "mounted", &mount, "exec sleep 100");
    for flags in [
        "container:mounted".to_owned(),
        format!("container:vpn {mount}"),
    ] {
        let line = format!("run --rm --network {flags} busybox:1 cat /etc/resolv.conf");
        assert_eq!(shoal(&host, &line), "nameserver 192.0.2.53\n");
    }
}
