//! `macvlan` networks, configuration-only networks and endpoint options. `tests/vm/lan.sh` covers `ipvlan` and VLANs.

use std::collections::BTreeSet;

use cluster_tests::{
    Cluster, Host, addresses, busybox_tar, inside,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

use crate::build::host;

/// The LAN of a cluster's hosts.
const LAN: &str = "--subnet 10.200.7.0/24 --gateway 10.200.7.254 -o parent=eth0";
const SYSCTLS: &str = "com.docker.network.endpoint.sysctls";

fn run(host: &Host, options: &str) {
    shoal(host, &format!("run -d {options} busybox:1 sleep 600"));
}

#[track_caller]
fn fails(host: &Host, line: &str, message: &str) {
    let output = try_shoal(host, line);
    assert!(!output.status.success(), "{line}: {output:?}");
    contains_all(&output.stderr, &[message]);
}

fn ping(host: &Host, from: &str, to: &str) {
    shoal(host, &format!("exec {from} ping -c 1 -W 10 {to}"));
}

#[test]
fn a_container_appears_as_a_host_on_the_lan() {
    let mut cluster = Cluster::new(1);
    cluster.import("busybox:1", busybox_tar);
    let host = cluster.host(0);
    let v4 = "--ip-range 10.200.7.64/28 --aux-address printer=10.200.7.64";
    let v6 =
        "--ipv6 --subnet 2001:db8:7::/64 --gateway 2001:db8:7::fe --ip-range 2001:db8:7::1:0/112";
    shoal(
        host,
        &format!("network create -d macvlan {LAN} {v4} {v6} lan"),
    );
    shoal(host, "run -d --name web --network lan shoal/hello");
    run(host, "--name app --network lan");
    let answers = |cluster: &Cluster| {
        for url in ["http://10.200.7.65/", "http://[2001:db8:7::1:0]/"] {
            wait_for(url, || cluster.client().get(url), Result::is_ok).unwrap();
        }
    };
    answers(&cluster);
    ping(host, "app", &cluster.client_addr().to_string());
    // The address and its MAC address are free as soon as the container is gone.
    shoal(host, "rm -f web");
    shoal(host, "run -d --name web --network lan shoal/hello");
    answers(&cluster);

    cluster.host_mut(0).kill_daemon();
    answers(&cluster);
    cluster.host_mut(0).start();
    let host = cluster.host(0);
    shoal(host, "network create -d macvlan -o parent=eth0 side");
    shoal(host, "network connect --gw-priority 1 side app");
    ping(host, "app", "web");
    assert_eq!(
        shoal(host, "exec app ls /sys/class/net"),
        "eth0\neth1\nlo\n"
    );
    shoal(host, "network disconnect side app");
    contains_all(
        &shoal(host, "exec app ip route"),
        &["default via 10.200.7.254"],
    );
    shoal(host, "network disconnect lan app");
    assert_eq!(shoal(host, "exec app ls /sys/class/net"), "lo\n");

    let passthru = "network create -d macvlan -o parent=eth0 -o macvlan_mode=passthru all";
    fails(host, passthru, "already using parent interface eth0");
    shoal(host, "rm -f web app");
    shoal(host, "network rm lan side");
    shoal(host, passthru);
    run(host, "--name first --network all");
    fails(
        host,
        "run --rm --network all busybox:1 true",
        "passthru container",
    );
    shoal(host, "rm -f first");
    shoal(host, "network rm all");
}

#[test]
fn macvlan_networks_work_without_a_parent_interface() {
    let host = host();
    let subnets = "--subnet 10.91.0.0/30 --subnet 10.92.0.0/24 --gateway 10.92.0.254";
    shoal(
        &host,
        &format!("network create --config-only {subnets} config"),
    );
    shoal(&host, "network create -d macvlan --config-from config two");
    for name in ["c1", "c2", "c3"] {
        run(&host, &format!("--name {name} --network two"));
    }
    let shown = "{{range .NetworkSettings.Networks}}{{.IPAddress}}/{{.IPPrefixLen}}{{end}}";
    assert_eq!(
        host.shoal(&["inspect", "-f", shown, "c1", "c2"]),
        "10.91.0.2/30\n10.92.0.1/24\n"
    );
    ping(&host, "c2", "c3");
    let routes = shoal(&host, "exec c2 ip route");
    assert!(routes.starts_with("10.92.0.0/24 dev eth0"), "{routes}");

    shoal(
        &host,
        "network create -d macvlan -o macvlan_mode=private apart",
    );
    run(&host, "--name c4 --network apart");
    let lost = try_shoal(
        &host,
        "run --rm --network apart busybox:1 ping -c 1 -W 1 c4",
    );
    contains_all(&lost.stdout, &["100% packet loss"]);

    for (line, message) in [
        ("rm config", "is in use"),
        ("connect config c1", "configuration-only network"),
        ("create --config-from config x", "multiple subnets"),
        ("create --config-from two x", "not a configuration network"),
        ("create --config-from config -o a=b x", "set them there"),
        ("create --config-only --internal x", "only subnets"),
        ("create -d macvlan -o parent=no0 x", "no0 was not found"),
        ("create -d macvlan -o parent=no0.5 x", "no0.5 was not found"),
        ("create -d ipvlan -o ipvlan_mode=l4 x", "l2, l3 or l3s"),
        ("create -d macvlan --subnet 12.0.0.0/7 x", "/8 or smaller"),
        ("create -d macvlan --subnet 10.92.0.0/25 x", "overlaps"),
    ] {
        refused(&try_shoal(&host, &format!("network {line}")), message);
    }
    shoal(&host, "rm -f c1 c2 c3 c4");
    shoal(&host, "network prune -f");
    let left = shoal(
        &host,
        "network ls -f type=custom --format {{.Name}}:{{.Driver}}",
    );
    assert_eq!(left, "config:null\n");
}

#[test]
fn a_container_interface_gets_the_requested_sysctls_and_link_local_addresses() {
    // One of the default pools contains the containers' addresses, and the host masquerades traffic from its pool.
    let pool = ["--uplink-pool", "169.254.192.0/20"];
    let mut host = Host::new().unwrap().with_args(&pool);
    host.start();
    load_busybox(&host);

    shoal(&host, "network create front");
    shoal(&host, "network create -d macvlan back");
    let local = "--link-local-ip 169.254.200.1 --link-local-ip fe80::7";
    run(&host, &format!("--name c1 --network front {local}"));
    run(
        &host,
        "--name c2 --network front --link-local-ip 169.254.200.2",
    );
    contains_all(
        &shoal(&host, "exec c1 ip addr"),
        &["169.254.200.1/16", "fe80::7/64"],
    );
    ping(&host, "c2", "169.254.200.1");

    let connect = |network: &str, setting: &str| {
        format!("network connect --driver-opt {SYSCTLS}=net.ipv4.conf.{setting} {network} c1")
    };
    for (setting, message) in [
        ("eth1.arp_ignore=2", "as net.X.Y.IFNAME.Z=V"),
        ("IFNAME.no_such=2", "net.ipv4.conf.IFNAME.no_such=2"),
        ("IFNAME.arp_ignore=x", "net.ipv4.conf.IFNAME.arp_ignore=x"),
    ] {
        fails(&host, &connect("back", setting), message);
        assert_eq!(shoal(&host, "exec c1 ls /sys/class/net"), "eth0\nlo\n");
    }
    // The failed attempts hold no address.
    shoal(&host, "network rm back");
    shoal(&host, "network create -d macvlan back");
    shoal(&host, &connect("back", "IFNAME.arp_ignore=2"));
    let files = "/proc/sys/net/ipv4/conf/eth0/arp_ignore /proc/sys/net/ipv4/conf/eth1/arp_ignore";
    assert_eq!(shoal(&host, &format!("exec c1 cat {files}")), "0\n2\n");
    fails(
        &host,
        "create --link-local-ip 10.0.0.1 busybox:1 true",
        "169.254.0.0/16",
    );
}

/// Creates a service with one task on each node.
fn global(cluster: &Cluster, name: &str, network: &str) {
    let options = "-d --no-resolve-image --mode global --stop-signal KILL --restart-delay 200ms";
    let line =
        format!("service create {options} --name {name} --network {network} busybox:1 sleep 600");
    shoal(cluster.host(0), &line);
}

/// Returns the addresses that the service's tasks have on `eth0`.
fn task_addresses(cluster: &Cluster, service: &str) -> BTreeSet<String> {
    let address = |task| {
        let text = inside(task, &["/bin/ip", "-4", "-o", "addr", "show", "eth0"]);
        text.split_whitespace().nth(3).unwrap().to_owned()
    };
    cluster
        .wait_running(0, service, 2)
        .iter()
        .map(address)
        .collect()
}

#[test]
fn a_macvlan_task_gets_an_address_from_the_range_configured_on_its_node() {
    let mut cluster = Cluster::formed(1, 1);
    cluster.import("busybox:1", busybox_tar);
    let configure = |host: &Host, range: &str| {
        let range = format!("--ip-range 10.200.7.{range}");
        shoal(
            host,
            &format!("network create --config-only {LAN} {range} office"),
        );
    };
    let manager = cluster.host(0);
    configure(manager, "64/28");
    let swarm = "network create -d macvlan --scope swarm";
    shoal(
        manager,
        &format!("{swarm} --attachable --config-from office lan"),
    );
    let sysctl = format!("driver-opt={SYSCTLS}=net.ipv4.conf.IFNAME.arp_ignore=2");
    global(&cluster, "web", &format!("name=lan,{sysctl}"));
    let errors = || shoal(manager, "service ps --no-trunc --format {{.Error}} web");
    wait_for("the rejected task", errors, |text| {
        text.contains("needs the configuration network office")
    });
    configure(cluster.host(1), "80/28");
    let expected = ["10.200.7.64/24", "10.200.7.80/24"]
        .map(str::to_owned)
        .into();
    assert_eq!(task_addresses(&cluster, "web"), expected);
    let task = &cluster.running(0, "web")[0];
    let setting = inside(
        task,
        &["/bin/cat", "/proc/sys/net/ipv4/conf/eth0/arp_ignore"],
    );
    assert_eq!(setting, "2\n");
    fails(cluster.host(1), "network rm office", "is in use");
    let local = "service create -d --no-resolve-image --network office shoal/hello";
    fails(manager, local, "created with --scope swarm");
    let host_port = "service create -d --network lan -p mode=host,target=80 shoal/hello";
    fails(manager, host_port, "list an overlay network first");

    // A restarted agent knows which addresses its tasks have.
    cluster.host_mut(1).kill_daemon();
    cluster.host_mut(1).start();
    let worker = cluster.host(1);
    run(worker, "--name visitor --network lan");
    contains_all(&shoal(worker, "exec visitor ip addr"), &["10.200.7.81/24"]);
    contains_all(
        &shoal(worker, "exec visitor ping -c 1 -W 10 web"),
        &["10.200.7.80"],
    );
    ping(worker, "visitor", "10.200.7.64");
    shoal(worker, "rm -f visitor");

    // Without a configuration network, the managers allocate the addresses and names resolve across nodes.
    let manager = cluster.host(0);
    let pool = "{subnet: 10.200.7.0/24, gateway: 10.200.7.254, ip_range: 10.200.7.0/29}";
    let stack = format!(
        "services: {{db: {{image: 'busybox:1', command: sleep 600, stop_signal: KILL, deploy: {{mode: global}}}}}}\n\
         networks: {{default: {{driver: macvlan, driver_opts: {{parent: eth0}}, ipam: {{config: [{pool}]}}}}}}\n"
    );
    let file = manager.path("stack.yml");
    std::fs::write(&file, stack).unwrap();
    shoal(
        manager,
        &format!("stack deploy -d --resolve-image never -c {file} s"),
    );
    let expected = ["10.200.7.3/24", "10.200.7.4/24"].map(str::to_owned).into();
    assert_eq!(task_addresses(&cluster, "s_db"), expected);
    let task = &cluster.running(0, "s_db")[0];
    wait_for("both tasks", || addresses(task, "db"), |all| all.len() == 2);
}
