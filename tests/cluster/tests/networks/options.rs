//! Network options, and containers in several networks.

use std::fs;

use cluster_tests::{
    Host,
    line::{docker, refused, try_docker},
    wait_for,
};

use crate::build::host;

fn answers(host: &Host, port: u16) {
    let url = format!("http://127.0.0.1:{port}/");
    wait_for("an answer", || host.get(&url), Result::is_ok).unwrap();
}

#[test]
fn a_container_needs_a_non_internal_network_to_publish_ports() {
    let host = host();
    docker(&host, "network create --internal back");
    docker(&host, "network create --subnet 10.71.0.0/24 front");
    docker(&host, "network create --subnet 10.72.0.0/24 side");
    let web = "run -d --name web --hostname www --network back -p 8081:80 shoal/hello";
    docker(&host, web);
    assert_eq!(docker(&host, "port web"), "");
    docker(&host, "network connect front web");
    answers(&host, 8081);
    docker(&host, "restart --time 0 web");
    answers(&host, 8081);

    docker(
        &host,
        "run -d --name ask --network front busybox:1 sleep 100",
    );
    docker(&host, "exec ask busybox wget -q -O /dev/null http://www/");
    let body = serde_json::json!({"Container": "ask", "EndpointConfig": {"GwPriority": 1}});
    host.api("POST", "/networks/side/connect", Some(&body));
    let routes = || docker(&host, "exec ask busybox ip route");
    assert!(routes().contains("default via 10.72.0.1"), "{}", routes());
    docker(&host, "network disconnect side ask");
    assert!(routes().contains("default via 10.71.0.1"), "{}", routes());
}

#[test]
fn a_restarted_daemon_completes_an_interrupted_network_disconnect() {
    let mut host = host();
    docker(&host, "network create --subnet 10.71.0.0/24 front");
    docker(&host, "network create --subnet 10.72.0.0/24 side");
    docker(&host, "network create -d macvlan lan");
    // Each container leaves its second network. The last container has chosen its own gateway.
    let cases = [
        ("side", 1, "10.71.0.1"),
        ("lan", 1, "10.71.0.1"),
        ("side", -1, "10.71.0.99"),
    ];
    let containers = cases.map(|(network, priority, gateway)| {
        let run = "run -d --cap-add NET_ADMIN --network front busybox:1 sleep 100";
        let id = docker(&host, run).trim().to_owned();
        let body = serde_json::json!({"Container": id, "EndpointConfig": {"GwPriority": priority}});
        host.api("POST", &format!("/networks/{network}/connect"), Some(&body));
        (id, format!("default via {gateway} "))
    });
    let own = &containers[2].0;
    docker(
        &host,
        &format!("exec {own} ip route replace default via 10.71.0.99"),
    );

    // The daemon is killed after it has stored the requests, and before it has changed the kernel.
    host.kill_daemon();
    for (id, _) in &containers {
        let path = format!("{}/engine/containers/{id}.json", host.data_root());
        let mut record: serde_json::Value =
            serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        record["networks"].as_array_mut().unwrap().pop();
        fs::write(path, record.to_string()).unwrap();
    }
    host.start();
    for (id, default) in &containers {
        let interfaces = || docker(&host, &format!("exec {id} ls /sys/class/net"));
        wait_for("the disconnect", interfaces, |names| names == "eth0\nlo\n");
        let routes = docker(&host, &format!("exec {id} ip route"));
        assert!(routes.contains(default), "{routes}");
    }
}

#[test]
fn a_bridge_network_can_isolate_its_containers_from_each_other() {
    let host = host();
    let option = "--opt com.docker.network.bridge";
    let wrong = format!("network create {option}.enable_icc=never apart");
    refused(
        &try_docker(&host, &wrong),
        "enable_icc must be true or false",
    );
    let options = format!("{option}.enable_icc=false {option}.host_binding_ipv4=127.0.0.1");
    docker(&host, &format!("network create {options} apart"));
    docker(
        &host,
        "run -d --name web --network apart -p 8082:80 shoal/hello",
    );
    answers(&host, 8082);
    assert_eq!(docker(&host, "port web"), "80/tcp -> 127.0.0.1:8082\n");
    let ping = try_docker(
        &host,
        "run --rm --network apart busybox:1 busybox ping -c 1 -W 1 web",
    );
    assert!(ping.stdout.contains("100% packet loss"), "{ping:?}");
}

#[test]
fn reserved_addresses_in_a_swarm_network_are_not_allocated() {
    let host = Host::local();
    let pool = "--subnet 10.73.0.0/24 --aux-address a=10.73.0.2 --aux-address b=10.73.0.3";
    docker(&host, &format!("network create -d overlay {pool} net"));
    assert!(docker(&host, "network inspect net").contains(r#""b": "10.73.0.3""#));
    docker(
        &host,
        "service create -d --no-resolve-image --name web --network net shoal/hello",
    );
    host.wait_running("web", 1);
    assert!(docker(&host, "service inspect web").contains("10.73.0.4/24"));
}

#[test]
fn a_link_alias_still_resolves_after_its_target_container_is_recreated() {
    let host = host();
    docker(
        &host,
        "network create --subnet 10.74.0.0/24 --opt com.docker.network.driver.mtu=1300 a",
    );
    let sleep = |options: &str| docker(&host, &format!("run -d {options} busybox:1 sleep 100"));
    let ask = |line: &str| docker(&host, &format!("exec app busybox {line}"));
    sleep("--name db --network a");
    sleep("--name app --network none --hostname h --domainname ex.test");
    docker(&host, "network disconnect none app");
    let named = "--driver-opt com.docker.network.endpoint.ifname=lan0";
    docker(
        &host,
        &format!("network connect --link db:sql {named} a app"),
    );
    assert_eq!(ask("cat /sys/class/net/lan0/mtu"), "1300\n");
    assert!(ask("cat /etc/hosts").ends_with("\n10.74.0.3\th.ex.test h\n"));
    assert!(ask("nslookup 10.74.0.2").contains("name = db"));
    docker(&host, "rm -f db");
    sleep("--name db --network a --ip 10.74.0.9");
    let ping = || try_docker(&host, "exec app busybox ping -c 1 -W 1 sql").stdout;
    wait_for("the successor", ping, |said| {
        said.contains("from 10.74.0.9")
    });
    let sidecar = "run --rm --network container:app busybox:1 busybox hostname";
    assert_eq!(docker(&host, sidecar), "h\n");
    docker(&host, "network disconnect a app");
    assert!(!ask("cat /etc/hosts").contains("10.74"));
}

#[test]
fn a_container_can_share_the_network_namespace_of_a_task() {
    let host = host();
    docker(&host, "swarm init --advertise-addr 127.0.0.1");
    docker(
        &host,
        "service create -d --no-resolve-image --name web shoal/hello",
    );
    host.wait_running("web", 1);
    let task = docker(&host, "ps --format {{.Names}}");
    let line = format!("run --rm --network container:{task} busybox:1 busybox wget -qO- 127.0.0.1");
    wait_for(
        "the task's answer",
        || try_docker(&host, &line),
        |said| said.stdout.contains("task:"),
    );
}
