//! Bridge networks on the host: their interfaces, options and lifetime.

use cluster_tests::{
    Host,
    line::{docker, refused, try_docker},
    wait_for,
};

use crate::build::host;

const OPTION: &str = "--opt com.docker.network.bridge";

fn addresses(host: &Host) -> String {
    let output = host.in_network("ip").args(["-br", "addr"]).output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

#[track_caller]
fn assert_has(host: &Host, interface: &str, address: &str) {
    let all = addresses(host);
    let is_match = |line: &str| line.starts_with(interface) && line.contains(address);
    assert!(all.lines().any(is_match), "{interface} {address}: {all}");
}

#[test]
fn a_bridge_exists_as_long_as_its_network() {
    let mut host = host();
    let id = docker(&host, "network create --subnet 10.81.0.0/24 plain");
    assert_has(&host, &format!("br-{}", &id[..12]), "10.81.0.1/24");
    let named = format!("network create {OPTION}.name=apps0");
    docker(&host, &format!("{named} --subnet 10.82.0.0/24 named"));
    assert_has(&host, "apps0", "10.82.0.1/24");
    for (line, message) in [
        (format!("{named} again"), "apps0 is in use"),
        (format!("network create {OPTION}.name=lo x"), "lo is in use"),
        (format!("network create {OPTION}.name=a/b x"), "up to 15"),
        (
            format!("network create {OPTION}.enable_ip_masquerade=never x"),
            "must be true or false",
        ),
    ] {
        refused(&try_docker(&host, &line), message);
    }

    let run = "run -d --cap-add NET_ADMIN --network named";
    docker(&host, &format!("{run} --name gateway busybox:1 sleep 100"));
    docker(&host, &format!("{run} --name client busybox:1 sleep 100"));
    docker(&host, "exec gateway busybox ip addr add 10.8.0.1/32 dev lo");
    let reroute = "exec client busybox ip route replace default via 10.82.0.2";
    docker(&host, reroute);
    host.kill_daemon();
    host.start();
    // Connecting waits for the container to be reattached, which must keep its default route.
    docker(&host, "network connect plain client");
    docker(&host, "exec client busybox ping -c 1 -W 5 10.8.0.1");

    docker(&host, "rm -f gateway client");
    docker(&host, "network rm named");
    let is_gone = |all: &String| !all.contains("apps0") && !all.contains("veths");
    wait_for("the interfaces to go", || addresses(&host), is_gone);
    assert_has(&host, "br-", "10.81.0.1/24");
}

#[test]
fn the_default_bridge_is_docker0_unless_dockerd_is_installed() {
    let programs = tempfile::tempdir().unwrap();
    let path = programs.path().to_str().unwrap();
    let inherited = std::env::var("PATH").unwrap();
    let without_dockerd = inherited
        .split(':')
        .filter(|dir| !std::path::Path::new(dir).join("dockerd").exists());
    let path: Vec<&str> = without_dockerd.chain([path]).collect();
    let host = Host::new().unwrap();
    let mut host = host.with_daemon_variable("PATH", &path.join(":"));
    host.start();
    host.shoal(&["network", "ls"]);
    assert!(!addresses(&host).contains("172.17."));
    host.shoal(&["run", "--detach", "--name", "first", "shoal/hello"]);
    host.shoal(&["kill", "first"]);
    assert_has(&host, "docker0", "172.17.0.1/16");

    std::fs::write(programs.path().join("dockerd"), "").unwrap();
    host.stop_daemon();
    let deleted = host
        .in_network("ip")
        .args(["link", "del", "docker0"])
        .status();
    assert!(deleted.unwrap().success());
    host.start();
    // A node that has containers gets its bridge before any of them starts.
    let has_gateway = |all: &String| all.contains("172.17.0.1/16");
    wait_for("the default bridge", || addresses(&host), has_gateway);
    assert_has(&host, "br-", "172.17.0.1/16");
}
