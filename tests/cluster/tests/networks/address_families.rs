//! Address families of published ports, the IPv6 proxy, and dual-stack overlay networks.

use std::{
    collections::BTreeSet,
    io::{Read, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream},
    path::Path,
    time::Duration,
};

use cluster_tests::{
    Cluster, Host, Network, TaskLine, addresses, another_build, busybox_tar, fetch, field,
    line::{contains_all, docker, load_busybox, refused, shoal, try_docker, try_shoal},
    send, try_inside, wait_for,
};
use nix::sys::signal::Signal;

use crate::networks::ports::{Echo, ask_with, within};

/// Starts a container whose server listens only on IPv4, and answers with the container's name.
fn serve(host: &Host, name: &str, ports: &str) {
    let script = format!("echo -n {name} >/index.html; exec httpd -f -p 0.0.0.0:80");
    let run = format!("run -d --pull never --name {name} {ports} busybox:1 sh -c");
    let words: Vec<&str> = run.split(' ').chain([script.as_str()]).collect();
    host.docker(&words);
}

fn get(from: &Network, addr: impl Into<IpAddr>, port: u16) -> Option<String> {
    let to = SocketAddr::new(addr.into(), port);
    from.get(&format!("http://{to}/")).ok()
}

#[track_caller]
fn wait_page(from: &Network, addr: impl Into<IpAddr>, port: u16, expected: &str) {
    let addr = addr.into();
    let is_expected = |page: &Option<String>| page.as_ref().is_some_and(|p| p.contains(expected));
    let what = format!("{expected} at {addr}, port {port}");
    wait_for(&what, || get(from, addr, port), is_expected);
}

/// Returns the IPv6 addresses of a task, except ::1.
pub(crate) fn addresses6(task: &TaskLine) -> BTreeSet<Ipv6Addr> {
    let table = std::fs::read_to_string(format!("/proc/{}/net/if_inet6", task.pid)).unwrap();
    let parse = |line: &str| Ipv6Addr::from(u128::from_str_radix(&line[..32], 16).unwrap());
    let all = table.lines().map(parse);
    all.filter(|addr| !addr.is_loopback()).collect()
}

#[test]
fn a_port_can_be_published_on_ipv4_or_ipv6_or_both() {
    let mut cluster = Cluster::new(1);
    let (host, client) = (cluster.host(0), cluster.client());
    load_busybox(host);
    let ports = "-p 8080:80 -p 0.0.0.0:8081:80 -p [::]:8082:80 -p [::1]:8083:80 -p 0.0.0.0:8084:80";
    serve(host, "one", &format!("{ports} -p 5300:53/udp"));
    serve(host, "two", "-p [::]:8084:80");
    wait_page(client, cluster.addr6(0), 8080, "one");
    wait_page(client, cluster.addr6(0), 8084, "two");
    // The answers to a remote client and to the host, each over IPv4 and IPv6.
    for (port, expected) in [
        (8080, ["one", "one", "one", "one"]),
        (8081, ["one", "", "one", ""]),
        (8082, ["", "one", "", "one"]),
        (8083, ["", "", "", "one"]),
        (8084, ["one", "two", "one", "two"]),
    ] {
        let answers = [
            get(client, cluster.addr(0), port),
            get(client, cluster.addr6(0), port),
            get(host.network(), Ipv4Addr::LOCALHOST, port),
            get(host.network(), Ipv6Addr::LOCALHOST, port),
        ];
        assert_eq!(answers.map(Option::unwrap_or_default), expected, "{port}");
    }
    // A firewall rule for the published port applies to proxied clients too.
    let nft = |commands: &str| {
        assert!(
            host.in_network("nft")
                .arg(commands)
                .status()
                .unwrap()
                .success()
        );
    };
    nft(
        "table inet mine { chain c { type filter hook forward priority 0; tcp dport 8080 reject; }; }",
    );
    assert_eq!(get(client, cluster.addr(0), 8080), None);
    assert_eq!(get(client, cluster.addr6(0), 8080), None);
    nft("delete table inet mine");
    let listed = docker(host, "port one 80/tcp");
    let expected = "0.0.0.0:8080 0.0.0.0:8081 0.0.0.0:8084 [::]:8080 [::]:8082 [::1]:8083";
    assert_eq!(
        listed.lines().collect::<BTreeSet<_>>(),
        expected.split(' ').collect()
    );
    let ps = shoal(host, "ps --filter name=two --format {{.Ports}}");
    assert_eq!(ps, "[::]:8084->80/tcp\n");
    for taken in ["[::]:8080:80", "8082:80", "[::]:5300:53/udp"] {
        let run = try_docker(host, &format!("run --rm -p {taken} busybox:1 true"));
        contains_all(&run.stderr, &["port is already allocated: container one"]);
    }
    assert_eq!(docker(host, "exec one ip -6 address show dev eth0"), "");

    let pid = docker(host, "inspect --format {{.State.Pid}} one");
    let _echo = Echo::in_process(pid.trim().parse().unwrap(), 53);
    let gateway = docker(
        host,
        "inspect --format {{.NetworkSettings.Networks.bridge.Gateway}} one",
    );
    let gateway: IpAddr = gateway.trim().parse().unwrap();
    for (from, to) in [
        (client, cluster.addr6(0)),
        (host.network(), Ipv6Addr::LOCALHOST),
    ] {
        for length in [1, 4000] {
            // The first large datagram is lost while the client discovers the path MTU.
            let ask = || ask_with(from, to.into(), 5300, length);
            assert_eq!(wait_for("a UDP reply", ask, Result::is_ok), Ok(gateway));
        }
    }
    cluster.host_mut(0).purge().unwrap();
}

#[test]
fn ipv6_connections_to_a_published_port_survive_a_daemon_upgrade() {
    // Create this directory first, so that the binary in it outlives the cluster.
    let programs = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(1);
    let addr = cluster.addr6(0);
    load_busybox(cluster.host(0));
    assert_eq!(cluster.host(0).proxy_pids(), [0; 0]);
    serve(cluster.host(0), "web", "-p 8080:80");
    wait_page(cluster.client(), addr, 8080, "web");
    let first = cluster.host(0).proxy_pids();
    assert_eq!(first.len(), 1);
    let status = std::fs::read_to_string(format!("/proc/{}/status", first[0])).unwrap();
    contains_all(
        &status,
        &["Uid:\t65530", "CapEff:\t0000000000000000", "Seccomp:\t2"],
    );

    cluster.host_mut(0).kill_daemon();
    assert_eq!(get(cluster.client(), addr, 8080).as_deref(), Some("web"));
    let namespace = Path::new("/run/netns").join(cluster.client().name());
    let mut open = within(&namespace, || TcpStream::connect((addr, 8080)).unwrap());
    open.set_read_timeout(Some(Duration::from_secs(20)))
        .unwrap();
    // Connections are accepted in order, so this response proves that the earlier connection was
    // accepted.
    assert_eq!(get(cluster.client(), addr, 8080).as_deref(), Some("web"));

    let upgrade = another_build(programs.path()).unwrap();
    cluster.host_mut(0).set_binary(&upgrade);
    cluster.host_mut(0).start();
    let host = cluster.host(0);
    wait_for("a second proxy", || host.proxy_pids(), |all| all.len() == 2);
    open.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    let mut answer = String::new();
    open.read_to_string(&mut answer).unwrap();
    assert!(answer.ends_with("web"), "{answer}");
    drop(open);
    let is_replaced = |all: &Vec<u32>| all.len() == 1 && *all != first;
    let second = wait_for("the old proxy to exit", || host.proxy_pids(), is_replaced);

    // The daemon holds the sockets, so this request waits for the next process.
    send(second[0], Signal::SIGKILL);
    assert_eq!(get(cluster.client(), addr, 8080).as_deref(), Some("web"));
    docker(host, "rm --force web");
    wait_for("the proxy to exit", || host.proxy_pids(), Vec::is_empty);

    serve(host, "again", "-p 8080:80");
    wait_page(cluster.client(), addr, 8080, "again");
    cluster.host_mut(0).purge().unwrap();
    let host = cluster.host(0);
    assert_eq!(host.proxy_pids(), [0; 0]);
    let links = host.in_network("ip").args(["-o", "link"]).output().unwrap();
    assert!(!String::from_utf8_lossy(&links.stdout).contains("up@"));
    assert!(!Path::new(&host.path("run/proxy")).exists());
}

#[test]
fn the_routing_mesh_serves_ipv6_clients_on_any_overlay_network() {
    let cluster = Cluster::formed(1, 1);
    cluster.import("busybox", busybox_tar);
    let host = cluster.host(0);
    let overlay = "network create --driver overlay";
    let subnets = "--subnet 10.9.0.0/24 --subnet fd00:9::/64";
    shoal(
        host,
        &format!("{overlay} --ipv6 --attachable {subnets} dual"),
    );
    for (subnet, error) in [
        ("fd00:9::/80", "overlaps"),
        ("fd00:8::/124", "use a /120 or larger"),
    ] {
        let line = format!("{overlay} --ipv6 --subnet {subnet} bad");
        refused(&try_shoal(host, &line), error);
    }
    let create = "service create --detach --stop-signal KILL";
    let far = "--constraint node.hostname==node2";
    let ipv4_only = "busybox /bin/httpd -f -p 0.0.0.0:80 -h /bin";
    for service in [
        format!("--name old {far} --publish 8080:80 {ipv4_only}"),
        format!("--name web {far} --network dual --publish 8081:80 shoal/hello"),
        "--name probe --mode global --network dual busybox /bin/sleep 100000".to_owned(),
    ] {
        shoal(host, &format!("{create} {service}"));
    }
    let old = cluster.wait_running(0, "old", 1);
    let web = cluster.wait_running(0, "web", 1);
    let probes = cluster.wait_running(0, "probe", 2);

    assert_eq!(addresses6(&old[0]), BTreeSet::new());
    for i in 0..2 {
        for (from, to) in [
            (cluster.client(), cluster.addr6(i)),
            (cluster.host(i).network(), Ipv6Addr::LOCALHOST),
        ] {
            let url = format!("http://[{to}]:8080/");
            // The directory has no index, so any status proves that the server answered.
            let is_answered = |answer: &Result<String, String>| {
                answer.as_ref().is_err_and(|error| error.contains("404"))
            };
            wait_for(&url, || from.get(&url), is_answered).unwrap_err();
        }
    }

    let counterpart = |probe: &TaskLine, name: &str| -> Ipv6Addr {
        let found = wait_for(name, || addresses(probe, name), |all| all.len() == 1);
        let v4: Ipv4Addr = found.first().unwrap().parse().unwrap();
        format!("fd00:9::{:x}", v4.octets()[3]).parse().unwrap()
    };
    let (vip, task) = (
        counterpart(&probes[0], "web"),
        counterpart(&probes[0], "tasks.web"),
    );
    assert_eq!(addresses6(&web[0]), [task].into());
    for probe in &probes {
        for (name, addr) in [("web", vip), ("tasks.web", task)] {
            let url = format!("http://{name}/");
            let request = || fetch(probe, &url, "--ipv6");
            let answer = wait_for(&url, request, |answer| answer.contains("task: web."));
            let client: SocketAddr = field(&answer, "client").unwrap().parse().unwrap();
            assert_eq!(client.ip(), addresses6(probe).pop_first().unwrap());
            let records = try_inside(probe.pid, &["nslookup", "-type=aaaa", name]).stdout;
            contains_all(&records, &[&format!("Address: {addr}\n")]);
        }
    }
    // A task reaches itself through its VIP. It also has an IPv6 default route, although the ingress network has none.
    let outside = format!("http://[{}]:8081/", cluster.addr6(0));
    for url in [format!("http://[{vip}]/"), outside] {
        let request = || fetch(&web[0], &url, "--globoff");
        wait_for(&url, request, |answer| answer.contains("task: web."));
    }

    let format = "{{.EnableIPv6}}{{range .IPAM.Config}} {{.Subnet}} {{.Gateway}}{{end}}";
    for host in cluster.hosts() {
        assert_eq!(
            host.shoal(&["network", "inspect", "--format", format, "dual"]),
            "true 10.9.0.0/24 10.9.0.1 fd00:9::/64 fd00:9::1\n"
        );
    }
    let run = "run --detach --name guest --network dual --ip 10.9.0.77 busybox /bin/sleep 1000";
    shoal(host, run);
    let inspect = "inspect --format {{.NetworkSettings.Networks.dual.GlobalIPv6Address}} guest";
    assert_eq!(shoal(host, inspect), "fd00:9::4d\n");
    contains_all(
        &shoal(host, "exec guest /bin/cat /etc/hosts"),
        &["fd00:9::4d"],
    );
    let page = shoal(host, &format!("exec guest /bin/wget -qO- http://[{vip}]/"));
    contains_all(&page, &["task: web."]);
    shoal(host, "rm --force guest");
}
