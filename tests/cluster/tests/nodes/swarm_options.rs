//! The options of `swarm init` and `swarm join` for the listen address, the data path and address
//! pools.

use std::fs;

use cluster_tests::{Cluster, Host, Role, busybox_tar, fetch, wait_for};

/// Returns a node's data path address, which is in a second subnet on the same link.
fn data_addr(i: usize) -> String {
    format!("10.201.0.{}", i + 1)
}

fn output(host: &Host, program: &str, args: &[&str]) -> String {
    let output = host.in_network(program).args(args).output().unwrap();
    assert!(output.status.success(), "{program} {args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Lists the VXLAN interfaces of all networks on a host.
fn tunnels(host: &Host) -> Vec<String> {
    let networks = fs::read_dir(host.path("run/netns")).unwrap();
    let show = |path: String| {
        let arguments = ["--", "ip", "-d", "-o", "link", "show", "type", "vxlan"];
        let network = format!("--net={path}");
        output(
            host,
            "nsenter",
            &[&[network.as_str()], &arguments[..]].concat(),
        )
    };
    networks
        .map(|entry| show(entry.unwrap().path().to_string_lossy().into_owned()))
        .filter(|text| !text.is_empty())
        .collect()
}

#[test]
fn a_swarm_uses_the_network_settings_given_at_initialization() {
    let cluster = Cluster::new(2);
    cluster.import("busybox", busybox_tar);
    for i in 0..2 {
        let address = format!("{}/24", data_addr(i));
        output(
            cluster.host(i),
            "ip",
            &["address", "add", &address, "dev", "eth0"],
        );
    }
    let manager = format!("{}:2400", cluster.addr(0));
    let (near, far) = (data_addr(0), data_addr(1));
    cluster.host(0).shoal(&[
        "swarm",
        "init",
        "--advertise-addr",
        &manager,
        "--listen-addr",
        &manager,
        "--data-path-addr",
        &near,
        "--data-path-port",
        "7777",
        "--default-addr-pool",
        "10.77.0.0/16",
        "--default-addr-pool-mask-length",
        "26",
    ]);
    let token = cluster.token(0, Role::Worker);
    let join = ["swarm", "join", "--token", &token, "--data-path-addr", &far];
    cluster.host(1).shoal(&[&join[..], &[&manager]].concat());
    cluster.wait_ready(0, 2);
    let listening = output(cluster.host(0), "ss", &["-Hltn"]);
    assert!(listening.contains(&manager), "{listening}");
    assert!(!listening.contains(":2377"), "{listening}");

    networks_use_the_pool_and_the_data_path(&cluster);
}

fn networks_use_the_pool_and_the_data_path(cluster: &Cluster) {
    let host = cluster.host(0);
    host.shoal(&["network", "create", "--driver", "overlay", "back"]);
    for network in ["ingress", "back"] {
        let shown = host.json(&["network", "inspect", network]);
        let subnet = shown[0]["IPAM"]["Config"][0]["Subnet"].as_str().unwrap();
        assert!(
            subnet.starts_with("10.77.") && subnet.ends_with("/26"),
            "{subnet}"
        );
    }
    let create = [
        "service",
        "create",
        "--detach",
        "--network",
        "back",
        "--mode",
        "global",
    ];
    let web = ["--name", "web", "--publish", "8080:80", "shoal/hello"];
    host.shoal(&[&create[..], &web].concat());
    let probe = ["--name", "probe", "--stop-grace-period", "0s", "busybox"];
    host.shoal(&[&create[..], &probe, &["/bin/sleep", "100000"]].concat());
    let web = cluster.wait_running(0, "web", 2);
    for probe in cluster.wait_running(0, "probe", 2) {
        let other = web.iter().find(|task| task.node != probe.node).unwrap();
        let name = format!("web.{}.{}", host_node_id(cluster, &other.node), other.id);
        wait_for(
            &format!("{name} from {}", probe.node),
            || fetch(&probe, &format!("http://{name}/"), ""),
            |answer| answer.contains(&format!("task: {name}")),
        );
    }
    for i in 0..2 {
        let seen = tunnels(cluster.host(i));
        assert_eq!(seen.len(), 2, "ingress and back: {seen:?}");
        for tunnel in &seen {
            let local = format!("local {} ", data_addr(i));
            assert!(
                tunnel.contains(&local) && tunnel.contains("dstport 7777 "),
                "{tunnel}"
            );
        }
        let open = output(cluster.host(i), "ss", &["-Hlun"]);
        assert!(open.contains(":7777") && !open.contains(":4789"), "{open}");
    }
    // Traffic flows over the configured data path.
    let answer = || cluster.client().get(&cluster.url(1, 8080));
    wait_for("the published port", answer, Result::is_ok).unwrap();
}

/// Returns the ID of the node with this host name. The names of global tasks contain it.
fn host_node_id(cluster: &Cluster, hostname: &str) -> String {
    let nodes = cluster.nodes(0);
    let node = nodes.iter().find(|node| node.hostname == hostname).unwrap();
    node.id.clone()
}
