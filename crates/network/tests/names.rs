//! The containers' DNS resolver at 127.0.0.11.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    process::{Command, Stdio},
    time::Duration,
};

use common::*;
use hickory_proto::{
    op::{Message, Query, ResponseCode},
    rr::{Name, RData, RecordType, rdata::A},
};
use shoal_network::{ContainerEndpoints, Datapath, GroupName, NetworkState};

use crate::common;

const SERVER: (Ipv4Addr, u16) = (Ipv4Addr::new(127, 0, 0, 11), 53);

fn question(name: &str, kind: RecordType) -> Vec<u8> {
    let mut message = Message::query();
    message.metadata.id = rand::random();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    message.to_vec().unwrap()
}

fn ask_udp(container: &Container, name: &str, kind: RecordType) -> Message {
    container.run(|| {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket
            .set_read_timeout(Some(Duration::from_secs(9)))
            .unwrap();
        socket.connect(SERVER).unwrap();
        let question = question(name, kind);
        socket.send(&question).unwrap();
        let mut buffer = [0; 4096];
        let length = socket.recv(&mut buffer).unwrap();
        assert_eq!(buffer[..2], question[..2], "wrong query ID");
        Message::from_vec(&buffer[..length]).unwrap()
    })
}

fn ask_tcp(container: &Container, name: &str, kind: RecordType) -> Message {
    container.run(|| {
        let mut stream = TcpStream::connect(SERVER).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(9)))
            .unwrap();
        let question = question(name, kind);
        stream
            .write_all(
                &[
                    &u16::try_from(question.len()).unwrap().to_be_bytes(),
                    &question[..],
                ]
                .concat(),
            )
            .unwrap();
        let mut length = [0; 2];
        stream.read_exact(&mut length).unwrap();
        let mut answer = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut answer).unwrap();
        Message::from_vec(&answer).unwrap()
    })
}

fn addresses(message: &Message) -> Vec<Ipv4Addr> {
    let mut found: Vec<_> = message
        .answers
        .iter()
        .filter_map(|record| match record.data {
            RData::A(A(addr)) => Some(addr),
            _ => None,
        })
        .collect();
    found.sort_unstable();
    found
}

fn named(id: &str, subnet: &str, names: &[(&str, &[&str])]) -> NetworkState {
    let names = names
        .iter()
        .map(|(name, addrs)| ((*name).to_owned(), addrs.iter().map(|a| ip(a)).collect()));
    NetworkState {
        names: std::sync::Arc::new(names.collect()),
        ..network(id, subnet)
    }
}

/// Starts an upstream server that knows one name, and truncates UDP answers for `long`.
fn upstream(addr: Ipv4Addr, answer: Ipv4Addr) -> SocketAddr {
    upstream_at(addr, 0, answer)
}

fn upstream_at(addr: Ipv4Addr, port: u16, answer: Ipv4Addr) -> SocketAddr {
    let udp = UdpSocket::bind((addr, port)).unwrap();
    let local = udp.local_addr().unwrap();
    let tcp = TcpListener::bind(local).unwrap();
    let respond = move |bytes: &[u8], over_tcp: bool| {
        let question = Message::from_vec(bytes).unwrap();
        let mut message = question.clone().into_response();
        let name = question.queries[0].name().clone();
        match name.to_ascii().as_str() {
            "long.example." if !over_tcp => message.metadata.truncation = true,
            "example.com." | "long.example." => {
                message.add_answer(hickory_proto::rr::Record::from_rdata(
                    name,
                    60,
                    RData::A(A(answer)),
                ));
            }
            _ => message.metadata.response_code = ResponseCode::NXDomain,
        }
        message.to_vec().unwrap()
    };
    // The server's threads run until the test process exits.
    std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok((length, from)) = udp.recv_from(&mut buffer) {
            udp.send_to(&respond(&buffer[..length], false), from)
                .unwrap();
        }
    });
    std::thread::spawn(move || {
        while let Ok((mut stream, _)) = tcp.accept() {
            let mut length = [0; 2];
            stream.read_exact(&mut length).unwrap();
            let mut bytes = vec![0; u16::from_be_bytes(length).into()];
            stream.read_exact(&mut bytes).unwrap();
            let answer = respond(&bytes, true);
            stream
                .write_all(&u16::try_from(answer.len()).unwrap().to_be_bytes())
                .unwrap();
            stream.write_all(&answer).unwrap();
        }
    });
    local
}

#[test]
fn dns_lookups_are_case_insensitive_over_udp_and_tcp() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let state = named(
            "a",
            "10.0.1.0/24",
            &[
                ("Web", &["10.0.1.100"]),
                ("tasks.web", &["10.0.1.11", "10.0.1.12"]),
            ],
        );
        apply(&datapath, std::slice::from_ref(&state)).await;
        let container = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        for ask in [ask_udp, ask_tcp] {
            assert_eq!(
                addresses(&ask(&container, "wEB.", RecordType::A)),
                [ip("10.0.1.100")]
            );
            assert_eq!(
                addresses(&ask(&container, "tasks.web.", RecordType::A)),
                [ip("10.0.1.11"), ip("10.0.1.12")]
            );
            let empty = ask(&container, "web.", RecordType::AAAA);
            assert_eq!(
                (empty.metadata.response_code, empty.answers.len()),
                (ResponseCode::NoError, 0)
            );
            let pointer = ask(&container, "100.1.0.10.in-addr.arpa.", RecordType::PTR);
            assert_eq!(pointer.answers[0].data.to_string(), "web.a.");
        }
        // A new table takes effect immediately.
        apply(
            &datapath,
            &[named("a", "10.0.1.0/24", &[("web", &["10.0.1.101"])])],
        )
        .await;
        assert_eq!(
            addresses(&ask_udp(&container, "web.", RecordType::A)),
            [ip("10.0.1.101")]
        );
    });
}

#[test]
fn the_dns_server_varies_the_order_of_addresses() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(
            &datapath,
            &[named(
                "a",
                "10.0.1.0/24",
                &[("web", &["10.0.1.11", "10.0.1.12", "10.0.1.13"])],
            )],
        )
        .await;
        let container = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        let first = || {
            ask_udp(&container, "web.", RecordType::A).answers[0]
                .data
                .to_string()
        };
        let seen: std::collections::BTreeSet<String> = (0..60).map(|_| first()).collect();
        assert_eq!(seen.len(), 3);
    });
}

#[test]
fn a_container_resolves_only_names_in_its_own_networks() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let desired = [
            named(
                "a",
                "10.0.1.0/24",
                &[("db", &["10.0.1.50"]), ("only-a", &["10.0.1.51"])],
            ),
            named(
                "b",
                "10.0.2.0/24",
                &[("db", &["10.0.2.50"]), ("only-b", &["10.0.2.51"])],
            ),
        ];
        apply(&datapath, &desired).await;
        let in_a = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        let in_both = world
            .attached(&datapath, &[("b", "10.0.2.6"), ("a", "10.0.1.6")])
            .await;
        let ask =
            |container: &Container, name: &str| addresses(&ask_udp(container, name, RecordType::A));
        assert_eq!(ask(&in_a, "db."), [ip("10.0.1.50")]);
        assert_eq!(ask(&in_a, "only-b."), [] as [Ipv4Addr; 0]);
        assert_eq!(
            ask(&in_both, "db."),
            [ip("10.0.2.50")],
            "the first network answers"
        );
        assert_eq!(ask(&in_both, "only-a."), [ip("10.0.1.51")]);
        datapath.disconnect("a", ip("10.0.1.6"), "").await.unwrap();
        assert!(!in_both.run(|| sh("ip -br link")).contains("eth1"));
        assert_eq!(ask(&in_both, "only-a."), [] as [Ipv4Addr; 0]);
        assert_eq!(ask(&in_both, "only-b."), [ip("10.0.2.51")]);
    });
}

#[test]
fn container_dns_works_despite_a_route_left_by_an_earlier_release() {
    in_world(|world| async move {
        let meaning = |group: &str, addr| GroupName {
            group: group.into(),
            addrs: vec![ip(addr)],
        };
        let both = vec![meaning("blog", "10.0.1.20"), meaning("shop", "10.0.1.30")];
        let state = NetworkState {
            group_names: BTreeMap::from([("App".to_owned(), both)]).into(),
            ..network("a", "10.0.1.0/24")
        };
        let of_shop = ContainerEndpoints {
            group: "shop".into(),
            ..group(&[("a", "10.0.1.5")])
        };
        let container = Container::new();
        let attach = async |datapath: &Datapath| {
            let netns = container.ns.try_clone().unwrap();
            datapath.attach(netns, of_shop.clone()).await.unwrap();
        };
        let datapath = world.open().await;
        apply(&datapath, std::slice::from_ref(&state)).await;
        attach(&datapath).await;
        let ask = || addresses(&ask_udp(&container, "app.", RecordType::A));
        assert_eq!(ask(), [ip("10.0.1.30")]);
        datapath.close().await;

        // An earlier release routed DNS queries to the gateway.
        container.run(|| sh("ip route add 127.0.0.11 via 10.0.1.1 dev eth0 onlink table local"));
        let datapath = world.open().await;
        apply(&datapath, &[state]).await;
        attach(&datapath).await;
        assert_eq!(ask(), [ip("10.0.1.30")]);
    });
}

#[test]
fn detaching_an_old_container_does_not_disconnect_its_replacement() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(&datapath, &[network("a", "10.0.1.0/24")]).await;
        let peer = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        let (old, new) = (Container::new(), Container::new());
        let addr = ip("10.0.1.6");
        for (container, owner) in [(&old, "old"), (&new, "new")] {
            let group = ContainerEndpoints {
                owner: owner.to_owned(),
                names: BTreeMap::from([(owner.to_owned(), vec![ip("10.0.1.77")])]),
                ..group(&[("a", "10.0.1.6")])
            };
            let netns = container.ns.try_clone().unwrap();
            datapath.attach(netns, group).await.unwrap();
        }
        let _server = new.serve("new", 80);
        let mut open = peer.run(|| Connection::open(addr, 80).unwrap());
        datapath.detach("a", addr, "old").await.unwrap();
        datapath.disconnect("a", addr, "old").await.unwrap();
        open.say().unwrap();
        let own_name = ask_udp(&new, "new.", RecordType::A);
        assert_eq!(addresses(&own_name), [ip("10.0.1.77")]);
        assert_eq!(datapath.diff().await, []);
        datapath.detach("a", addr, "new").await.unwrap();
        assert!(!peer.pings(addr), "the owner's detach had no effect");
    });
}

#[test]
fn a_container_can_listen_on_port_53_without_breaking_its_dns() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(
            &datapath,
            &[named("a", "10.0.1.0/24", &[("web", &["10.0.1.11"])])],
        )
        .await;
        let container = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        let peer = world.attached(&datapath, &[("a", "10.0.1.6")]).await;
        let _server = container.serve("dns", 53);
        assert_eq!(
            addresses(&ask_udp(&container, "web.", RecordType::A)),
            [ip("10.0.1.11")]
        );
        assert_eq!(
            addresses(&ask_tcp(&container, "web.", RecordType::A)),
            [ip("10.0.1.11")]
        );
        assert_eq!(peer.udp(ip("10.0.1.5"), 53).unwrap().0, "dns");
        assert_eq!(container.tcp(ip("127.0.0.1"), 53).unwrap().0, "dns");
    });
}

#[test]
fn queries_for_external_names_are_forwarded_to_upstream_servers() {
    in_world(|mut world| async move {
        let loopback = upstream(ip("127.0.0.1"), ip("192.0.2.7"));
        world.config.dns_upstreams = vec![(ip("127.0.0.11"), 53).into(), loopback];
        let datapath = world.open().await;
        let mut internal = named("i", "10.0.2.0/24", &[("db", &["10.0.2.50"])]);
        internal.internal = true;
        apply(&datapath, &[network("a", "10.0.1.0/24"), internal]).await;
        let container = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        for ask in [ask_udp, ask_tcp] {
            assert_eq!(
                addresses(&ask(&container, "example.com.", RecordType::A)),
                [ip("192.0.2.7")]
            );
            let missing = ask(&container, "missing.example.", RecordType::A);
            assert_eq!(missing.metadata.response_code, ResponseCode::NXDomain);
        }
        let cut = ask_udp(&container, "long.example.", RecordType::A);
        assert!(cut.metadata.truncation);
        assert_eq!(
            addresses(&ask_tcp(&container, "long.example.", RecordType::A)),
            [ip("192.0.2.7")]
        );

        let kept = world.attached(&datapath, &[("i", "10.0.2.5")]).await;
        let refused = ask_udp(&kept, "example.com.", RecordType::A);
        assert_eq!(refused.metadata.response_code, ResponseCode::NXDomain);

        // The host's DNS server changes.
        let next = upstream(ip("127.0.0.1"), ip("192.0.2.9"));
        datapath.set_upstreams(vec![next]).await;
        let answer = ask_udp(&container, "example.com.", RecordType::A);
        assert_eq!(addresses(&answer), [ip("192.0.2.9")]);

        // A container with two DNS servers on its loopback interface. The first is silent, so the
        // second is queried after 4 s.
        let own = Container::new();
        let (silent, other) = own.run(|| {
            sh("ip link set lo up");
            let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
            (silent, upstream(ip("127.0.0.1"), ip("192.0.2.8")))
        });
        let group = ContainerEndpoints {
            dns: Some(vec![silent.local_addr().unwrap(), other]),
            names: BTreeMap::from([("Link".to_owned(), vec![ip("10.0.1.77")])]),
            ..group(&[("a", "10.0.1.6")])
        };
        datapath
            .attach(own.ns.try_clone().unwrap(), group)
            .await
            .unwrap();
        assert_eq!(
            addresses(&ask_udp(&own, "example.com.", RecordType::A)),
            [ip("192.0.2.8")]
        );
        assert_eq!(
            addresses(&ask_udp(&own, "link.", RecordType::A)),
            [ip("10.0.1.77")]
        );
        assert_eq!(
            addresses(&ask_udp(&container, "link.", RecordType::A)),
            [] as [Ipv4Addr; 0]
        );
    });
}

#[test]
fn an_external_dns_query_gets_servfail_if_there_is_no_upstream_server() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(&datapath, &[network("a", "10.0.1.0/24")]).await;
        let container = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        let answer = ask_udp(&container, "example.com.", RecordType::A);
        assert_eq!(answer.metadata.response_code, ResponseCode::ServFail);
    });
}

#[test]
fn a_container_with_blocked_egress_can_resolve_only_internal_names() {
    in_world(|mut world| async move {
        world.config.dns_upstreams = vec![world.client.run(|| upstream(CLIENT, ip("192.0.2.7")))];
        let datapath = world.open().await;
        apply(
            &datapath,
            &[named("a", "10.0.1.0/24", &[("web", &["10.0.1.11"])])],
        )
        .await;
        let container = world.attached(&datapath, &[("a", "10.0.1.5")]).await;
        for ask in [ask_udp, ask_tcp] {
            let answer = ask(&container, "example.com.", RecordType::A);
            assert_eq!(addresses(&answer), [ip("192.0.2.7")]);
        }
        let rules = "flush ruleset; add table inet k; add chain inet k out { type filter hook output priority 0; }; \
            add rule inet k out ct state invalid drop; add rule inet k out oif != lo reject";
        for cut in [
            format!("nft '{rules}'").as_str(),
            "ip link set eth0 down; ip link set eth0 up",
        ] {
            container.run(|| sh(cut));
            for ask in [ask_udp, ask_tcp] {
                let local = ask(&container, "web.", RecordType::A);
                assert_eq!(addresses(&local), [ip("10.0.1.11")], "{cut}");
                let outside = ask(&container, "example.com.", RecordType::A);
                assert_eq!(
                    outside.metadata.response_code,
                    ResponseCode::ServFail,
                    "{cut}"
                );
            }
        }
    });
}

#[test]
fn dns_queries_on_the_default_bridge_obey_the_containers_own_firewall() {
    in_world(|mut world| async move {
        // The test has its own mount namespace.
        sh("mount -t tmpfs none /run && mkdir -p /run/systemd/resolve");
        let list = |server: &str| {
            let text = format!("# Comment\nnameserver {server}\nsearch .\n");
            std::fs::write("/run/systemd/resolve/resolv.conf", text).unwrap();
        };
        list(&CLIENT.to_string());
        let (by_stub, by_server) = (ip("192.0.2.53"), ip("192.0.2.7"));
        let stub = upstream_at(ip("127.0.0.53"), 53, by_stub);
        world.client.run(|| upstream_at(CLIENT, 53, by_server));
        world.config.dns_upstreams = vec![stub];
        let datapath = world.open().await;
        let networks = [
            network("bridge", "10.0.1.0/24"),
            network("a", "10.0.2.0/24"),
        ];
        apply(&datapath, &networks).await;
        let default = world.attached(&datapath, &[("bridge", "10.0.1.5")]).await;
        let other = world.attached(&datapath, &[("a", "10.0.2.5")]).await;
        let look_up = |from: &Container| ask_udp(from, "example.com.", RecordType::A);
        assert_eq!(addresses(&look_up(&default)), [by_server]);
        assert_eq!(addresses(&look_up(&other)), [by_stub]);

        let rules = "add table inet k; add chain inet k out { type filter hook output priority 0; }; \
            add rule inet k out oif != lo reject";
        default.run(|| sh(&format!("nft '{rules}'")));
        let blocked = look_up(&default);
        assert_eq!(blocked.metadata.response_code, ResponseCode::ServFail);

        // No server is left that a container can reach.
        list("127.0.0.1");
        datapath.set_upstreams(vec![stub]).await;
        assert_eq!(addresses(&look_up(&default)), [by_stub]);
    });
}

#[test]
fn containers_can_use_a_dns_server_in_an_internal_network() {
    in_world(|world| async move {
        let datapath = world.open().await;
        let mut internal = network("i", "10.0.2.0/24");
        internal.internal = true;
        apply(&datapath, &[internal]).await;
        let server = world.attached(&datapath, &[("i", "10.0.2.53")]).await;
        let endpoints = ContainerEndpoints {
            dns: Some(vec![
                server.run(|| upstream(ip("10.0.2.53"), ip("192.0.2.7"))),
            ]),
            ..group(&[("i", "10.0.2.5")])
        };
        let container = Container::new();
        let namespace = container.ns.try_clone().unwrap();
        datapath.attach(namespace, endpoints).await.unwrap();
        for ask in [ask_udp, ask_tcp] {
            let answer = ask(&container, "example.com.", RecordType::A);
            assert_eq!(addresses(&answer), [ip("192.0.2.7")]);
        }
    });
}

#[test]
fn a_container_in_a_user_namespace_resolves_names() {
    in_world(|world| async move {
        let datapath = world.open().await;
        apply(
            &datapath,
            &[named("a", "10.0.1.0/24", &[("web", &["10.0.1.11"])])],
        )
        .await;
        let mut unshare = Command::new("unshare");
        unshare.args(["--user", "--net", "sh", "-c", "echo; exec cat"]);
        let mut process = unshare
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        process
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut [0])
            .unwrap();
        let namespace = std::fs::File::open(format!("/proc/{}/ns/net", process.id()));
        process.wait().unwrap();
        let container = Container {
            ns: namespace.unwrap().into(),
        };
        container.attach(&datapath, &[("a", "10.0.1.5")]).await;
        let _server = container.serve("dns", 53);
        for ask in [ask_udp, ask_tcp] {
            assert_eq!(
                addresses(&ask(&container, "web.", RecordType::A)),
                [ip("10.0.1.11")]
            );
        }
    });
}
