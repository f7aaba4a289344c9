use serde_json::json;
use shoal_project::translate::migrated_ports;

use super::*;
use crate::json::typed;

const NAT: &str = "*nat\n-A DOCKER ! -i br-0123456789ab -p tcp -m tcp --dport 15432 -j DNAT --to-destination 172.18.0.2:5432\n";
const UFW: &str =
    "*filter\n:INPUT DROP [0:0]\n-A INPUT -i lo -j ACCEPT\n-A INPUT -j ufw-user-input\n";

/// A host whose container publishes `15432:5432` on the addresses `bound`.
fn survey(bound: &[&str], iptables: &str) -> Survey {
    let bindings: Vec<_> = bound
        .iter()
        .map(|ip| json!({"HostIp": ip, "HostPort": "15432"}))
        .collect();
    let labels = json!({
        "com.docker.compose.project": "shop", "com.docker.compose.service": "db", "com.docker.compose.oneoff": "False",
    });
    serde_json::from_value(json!({
        "info": {"Name": "old"},
        "networks": [{"Name": "n", "Id": "0123456789abc", "Driver": "bridge", "IPAM": {"Config": [{"Subnet": "172.18.0.0/16"}]}}],
        "containers": [{
            "Id": "c", "State": {"Running": true}, "Labels": labels,
            "NetworkSettings": {"Ports": {"5432/tcp": bindings}, "Networks": {"n": {"IPAddress": "172.18.0.2"}}},
        }],
        "firewall": {"addresses": [["eth0", "10.0.0.1"]], "iptables": [[false, iptables]]},
    })).unwrap()
}

fn open(iptables: &str) -> Survey {
    survey(&["0.0.0.0", "::"], iptables)
}

fn spec() -> ServiceSpec {
    typed(
        json!({"Name": "shop_db", "EndpointSpec": {"Ports": [{"PublishedPort": 15432, "TargetPort": 5432}]}}),
    )
}

fn node(name: &str, address: &str) -> Node {
    typed(json!({"Description": {"Hostname": name}, "Status": {"Addr": address}}))
}

fn hazard_in(survey: &Survey, nodes: &[Node]) -> Option<Hazard> {
    let (exposure, mut spec) = (Exposure::new(survey, nodes), spec());
    exposure.keep_addresses(&mut spec);
    exposure.hazard(&spec)
}

fn hazard(survey: &Survey) -> Option<Hazard> {
    hazard_in(survey, &[node("old", "10.0.0.1")])
}

#[test]
fn only_rules_that_filter_the_port_are_hazards() {
    let docker = "*filter\n:INPUT DROP [0:0]\n:FORWARD DROP [0:0]\n-A FORWARD -j DOCKER-USER\n\
        -A FORWARD -j DOCKER-FORWARD\n-A DOCKER ! -i br-0123456789ab -o br-0123456789ab -j DROP\n";
    let ufw_docker = "-j user\n-A DOCKER-USER -s 10.0.0.0/8 -j RETURN\n-A deny -j LOG\n-A deny -j DROP\n\
        -A DOCKER-USER -d 172.16.0.0/12 -p tcp -m tcp --tcp-flags FIN,SYN,RST,ACK SYN -j deny";
    let allowed = format!("{ufw_docker}\n-A user -p tcp --dport 5432 -j ACCEPT");
    for (rules, is_hazard) in [
        ("-j RETURN", false),
        (
            "! -s 10.0.0.5/32 -i eth0 -p tcp -m tcp --dport 5432 -j DROP",
            true,
        ),
        (
            "-p tcp -m conntrack --ctorigdstport 15432 --ctdir ORIGINAL -j REJECT",
            true,
        ),
        ("-p tcp -m multiport ! --dports 80,443 -j DROP", true),
        ("-m set ! --match-set office src -j DROP", true),
        ("-m comment --comment \"not -p udp\" -j DROP", true),
        (
            "-j RETURN\n-A DOCKER -i eth+ ! -s 10.0.0.5/32 -j DROP",
            true,
        ),
        (ufw_docker, true),
        (allowed.as_str(), false),
        ("-p tcp --dport 15432 -j DROP", false),
        ("-m set --match-set crowdsec-bans src -j DROP", false),
        ("-p udp -j DROP", false),
        ("-m conntrack --ctstate INVALID -j DROP", false),
        ("-s 172.18.0.0/16 -j DROP", false),
        ("-d 192.0.2.0/24 -j DROP", false),
        ("-o eth0 -j DROP", false),
        (
            "-p tcp --dport 5000:6000 -j RETURN\n-A DOCKER-USER -j DROP",
            false,
        ),
        ("-j f2b-web\n-A f2b-web -s 192.0.2.7/32 -j REJECT", false),
        ("-j DOCKER-USER", false),
    ] {
        let found = hazard(&open(&format!("{NAT}{docker}-A DOCKER-USER {rules}")));
        let id = found.map(|hazard| hazard.id);
        assert_eq!(
            id.as_deref(),
            is_hazard.then_some("expose:shop_db:15432"),
            "{rules}"
        );
    }
}

#[test]
fn the_input_chain_filters_the_ports_that_docker_proxies() {
    assert!(
        hazard(&open(UFW))
            .unwrap()
            .text
            .contains("iptables -P INPUT DROP")
    );
    assert!(
        hazard(&open(&format!(
            "{UFW}-A ufw-user-input -p tcp --dport 15432 -j ACCEPT"
        )))
        .is_none()
    );

    let mut survey = open(NAT);
    survey.firewall.iptables.push((true, UFW.to_owned()));
    assert!(hazard(&survey).is_none());
    survey
        .firewall
        .addresses
        .push(("eth0".to_owned(), "2001:db8::1".parse().unwrap()));
    let mut spec = spec();
    Exposure::new(&survey, &[]).keep_addresses(&mut spec);
    assert_eq!(port_addresses(&spec, &spec.ports()[0]), [ANY4]);
    assert!(hazard(&survey).is_none());

    survey.firewall.iptables[1].1 += "-A INPUT ! -s 2001:db8::/64 -j DROP";
    assert!(hazard(&survey).unwrap().text.contains("ip6tables -A INPUT"));
}

#[test]
fn native_tables_are_evaluated() {
    let port = |right| json!({"match": {"op": "==", "left": {"payload": {"protocol": "tcp", "field": "dport"}}, "right": right}});
    let dnat = json!({"match": {"op": "in", "left": {"ct": {"key": "status"}}, "right": "dnat"}});
    let states = json!({"vmap": {"key": {"ct": {"key": "state"}}, "data": {"set": [["invalid", {"drop": null}]]}}});
    for (policy, statements, is_hazard) in [
        (
            "accept",
            json!([port(json!({"set": [1, {"range": [5000, 6000]}]})), {"drop": null}]),
            true,
        ),
        (
            "accept",
            json!([port(json!("@private")), {"reject": null}]),
            true,
        ),
        ("accept", json!([port(json!(22)), {"drop": null}]), false),
        ("accept", json!([states]), false),
        ("drop", json!([port(json!(80)), {"accept": null}]), true),
        (
            "drop",
            json!([dnat, {"counter": {}}, {"accept": null}]),
            false,
        ),
    ] {
        let mut survey = open(NAT);
        survey.firewall.nftables.push(json!({"nftables": [
            {"table": {"family": "inet", "name": "own"}},
            {"chain": {"name": "f", "hook": "forward", "policy": policy}},
            {"rule": {"chain": "f", "expr": statements}},
        ]}));
        assert_eq!(hazard(&survey).is_some(), is_hazard, "{statements}");
    }
}

#[test]
fn rules_that_do_not_depend_on_docker_protect_only_their_server() {
    let nodes = [node("old", "10.0.0.1"), node("new", "10.0.0.2")];
    let survey = open(&format!(
        "{NAT}*mangle\n:PREROUTING ACCEPT [0:0]\n-A PREROUTING -p tcp --dport 15432 -j DROP"
    ));
    assert!(hazard(&survey).is_none());
    assert!(hazard_in(&survey, &nodes).is_some());
    assert!(hazard_in(&survey, &[node("old", "10.0.0.2")]).is_some());

    let (mut survey, mut spec) = (open(UFW), spec());
    spec.endpoint_spec = None;
    let sockets = [(7, ANY6), (8, ANY4), (9, Ipv4Addr::LOCALHOST.into())];
    let sockets = sockets.map(|(port, address)| Listener {
        port,
        protocol: "tcp".to_owned(),
        address,
    });
    survey
        .firewall
        .listeners
        .insert("c".to_owned(), sockets.into());
    assert!(Exposure::new(&survey, &nodes[..1]).hazard(&spec).is_none());
    assert_eq!(
        Exposure::new(&survey, &nodes).hazard(&spec).unwrap().id,
        "expose:shop_db:7-8"
    );
}

#[test]
fn unknown_rules_public_nodes_and_unpublished_ports_are_hazards() {
    for (address, is_hazard) in [("0.0.0.0", true), ("127.0.0.1", false)] {
        let mut survey = survey(&[address], NAT);
        assert!(hazard_in(&survey, &[node("new", "10.0.0.2")]).is_none());
        assert_eq!(
            hazard_in(&survey, &[node("vps", "192.0.2.1")]).is_some(),
            is_hazard
        );
        survey.firewall.error = Some("nft is not installed".to_owned());
        assert_eq!(hazard(&survey).is_some(), is_hazard);
    }
    assert!(hazard(&survey(&[], NAT)).is_some());
}

#[test]
fn a_port_keeps_dockers_addresses_in_later_deployments() {
    let mut swarm = open("");
    swarm.services.push(json!({"Spec": {"Name": "shop_db"}}));
    for (survey, expected) in [
        (open(""), None),
        (survey(&["127.0.0.1"], ""), Some(Ipv4Addr::LOCALHOST.into())),
        (survey(&["0.0.0.0"], ""), Some(ANY4)),
        (swarm, Some(ANY4)),
    ] {
        let (mut migrated, mut next) = (spec(), spec());
        Exposure::new(&survey, &[]).keep_addresses(&mut migrated);
        assert_eq!(
            port_addresses(&migrated, &migrated.ports()[0]),
            expected.as_slice()
        );

        migrated_ports::keep(&mut next, &migrated);
        assert_eq!(next, migrated);

        let mut edited = spec();
        edited.endpoint_spec.as_mut().unwrap().ports[0].published_port = 0;
        migrated_ports::keep(&mut edited, &migrated);
        assert_eq!(
            port_addresses(&edited, &edited.ports()[0]),
            expected.as_slice()
        );
    }
}

#[test]
fn a_port_on_the_old_servers_address_is_a_hazard_elsewhere() {
    let survey = survey(&["10.0.0.1"], NAT);
    for (address, is_hazard) in [("10.0.0.1", false), ("10.0.0.2", true)] {
        let (nodes, mut spec) = ([node("old", address)], spec());
        let exposure = Exposure::new(&survey, &nodes);
        exposure.keep_addresses(&mut spec);
        assert_eq!(exposure.stranded(&spec).is_some(), is_hazard);
    }
}
