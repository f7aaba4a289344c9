//! Assignments in, states of the datapath out.

use std::net::IpAddr;

use shoal_engine::datapath::{self, Overlay, PortUser, Published, PublishedTarget};
use shoal_types::{
    NodeId, ServiceId, TaskId, TunnelKey,
    object::NetworkAttachment,
    spec::Protocol,
    wire::{DataPeer, NetworkEndpoint, NetworkService, PublishedPort},
};

use super::*;

const A: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 5);
const B: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 6);
const VIP: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 2);

fn assignments(ingress: bool) -> Assignments {
    let service = NetworkService {
        id: ServiceId::from_random([1; 17]),
        name: "web".to_owned(),
        aliases: vec!["www".to_owned()],
        virtual_ip: Some(VIP),
        backends: vec![A, B],
        published: vec![PublishedPort {
            protocol: Protocol::Tcp,
            published: 8080,
            target: 80,
        }],
    };
    let endpoint = NetworkEndpoint {
        addr: A,
        task: TaskId::from_random([2; 17]),
        name: "web.1.x".to_owned(),
        node: NodeId::from_random([3; 17]),
        hostname: "db-1".to_owned(),
    };
    let network = NetworkAssignment {
        id: NetworkId::from_random([4; 17]),
        name: "net".to_owned(),
        subnet: "10.0.1.0/24".parse().unwrap(),
        gateway: Ipv4Addr::new(10, 0, 1, 1),
        vni: 4097,
        internal: false,
        ingress,
        mtu: None,
        encrypted: false,
        services: vec![service],
        endpoints: vec![endpoint],
    };
    Assignments {
        networks: vec![Arc::new(network)],
        ..Assignments::default()
    }
}

/// Where a name leads, whoever asks.
fn lead(state: &NetworkState, name: &str) -> Vec<Ipv4Addr> {
    let of_groups = state.group_names.get(name).into_iter().flatten();
    let plain = state.names.get(name).into_iter().flatten();
    let all = of_groups.flat_map(|meaning| &meaning.addrs).chain(plain);
    all.copied().collect()
}

fn node(n: u8) -> NodeId {
    NodeId::from_random([n; 17])
}

#[test]
fn endpoints_on_other_nodes_are_reached_at_those() {
    let mut set = assignments(false);
    let endpoint = set.networks[0].endpoints[0].clone();
    let on = |addr, n| NetworkEndpoint {
        addr,
        node: node(n),
        ..endpoint.clone()
    };
    // On node 5, and on node 6, which has no address.
    let lost = Ipv4Addr::new(10, 0, 1, 7);
    Arc::make_mut(&mut set.networks[0])
        .endpoints
        .extend([on(B, 5), on(lost, 6)]);
    set.data_path_port = 4789;
    let peer = |n, addr: &str| DataPeer {
        node: node(n),
        addr: addr.parse().unwrap(),
        is_down: false,
        key: None,
    };
    let former_self = DataPeer {
        is_down: true,
        ..peer(8, "192.0.2.3")
    };
    set.peers = vec![peer(5, "192.0.2.5"), peer(7, "2001:db8::7"), former_self];
    let nodes = Nodes::of(&set, Some("192.0.2.3".parse().unwrap()));
    let there = IpAddr::from([192, 0, 2, 5]);
    let overlay = Overlay {
        vni: 4097,
        port: 4789,
        local: [192, 0, 2, 3].into(),
        peers: [there].into(),
        remote: [(B, there)].into(),
        owners: [A, B, lost].map(|addr| (addr, endpoint.task)).into(),
        stranded: BTreeSet::new(),
        silent: BTreeSet::new(),
        keys: None,
        behind_nat: BTreeSet::new(),
    };
    let state = &desired(&set, &BTreeSet::new(), &BTreeMap::new(), &nodes)[0];
    assert_eq!(state.overlay, Some(overlay));
    assert_eq!(nodes.problems.len(), 1, "{:?}", nodes.problems);
    assert!(nodes.problems[0].contains("2001:db8::7"));
}

#[test]
fn new_connections_avoid_a_node_that_does_not_answer_while_others_do() {
    let mut set = assignments(false);
    let near = set.networks[0].endpoints[0].clone();
    let far = NetworkEndpoint {
        addr: B,
        node: node(5),
        ..near.clone()
    };
    Arc::make_mut(&mut set.networks[0]).endpoints = vec![near, far];
    set.data_path_port = 4789;
    let peer = |n| DataPeer {
        node: node(n),
        addr: [192, 0, 2, n].into(),
        is_down: false,
        key: None,
    };
    set.peers = vec![peer(3), peer(5)];
    let desired = |silent: &[u8]| {
        let silent = silent.iter().map(|n| [192, 0, 2, *n].into()).collect();
        let nodes = Nodes::of(&set, Some([192, 0, 2, 1].into())).avoiding(&silent);
        assert_eq!(nodes.problems.len(), silent.len(), "{:?}", nodes.problems);
        let state = desired(&set, &BTreeSet::new(), &BTreeMap::new(), &nodes).remove(0);
        assert_eq!(lead(&state, "tasks.web"), state.vips[0].backends);
        assert_eq!(state.overlay.unwrap().silent, silent);
        state.vips[0].backends.clone()
    };
    assert_eq!(desired(&[]), [A, B]);
    assert_eq!(desired(&[5]), [A]);
    assert_eq!(desired(&[3]), [B]);
    assert_eq!(desired(&[3, 5]), [A, B]);
}

#[test]
fn the_way_to_a_node_that_is_down_stays_and_its_silence_is_no_news() {
    let mut set = assignments(false);
    set.data_path_port = 4789;
    let addr = IpAddr::from([192, 0, 2, 5]);
    set.peers = vec![DataPeer {
        node: node(5),
        addr,
        is_down: true,
        key: None,
    }];
    let nodes = Nodes::of(&set, Some([192, 0, 2, 1].into())).avoiding(&[addr].into());
    assert_eq!(nodes.problems, [""; 0]);
    let overlay = nodes.overlay(&set.networks[0]).unwrap();
    assert_eq!(
        (overlay.peers, overlay.silent),
        ([addr].into(), [addr].into())
    );
}

#[test]
fn a_port_in_host_mode_is_published_once_its_task_has_taken_it() {
    let mut set = assignments(false);
    let mut task = crate::task::tests::task();
    task.attachments = vec![NetworkAttachment {
        network: set.networks[0].id,
        addr: A,
        aliases: Vec::new(),
    }];
    let id = task.id;
    set.tasks = vec![Arc::new(task)];
    let port = PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target: 80,
        published: 32768,
        mode: shoal_types::spec::PublishMode::Host,
    };
    let published = |ports: &[(TaskId, Vec<PortConfig>)]| {
        let ports = ports.iter().cloned().collect();
        let mut states = desired(&set, &BTreeSet::new(), &ports, &Nodes::default());
        let mut published = states.remove(0).published;
        published.retain(|p| matches!(p.to, PublishedTarget::Container { .. }));
        published
    };
    assert_eq!(published(&[]), []);
    let [published] = &published(&[(id, vec![port])])[..] else {
        panic!("one port was taken");
    };
    assert_eq!(published.port, 32768);
    assert_eq!(
        published.to,
        PublishedTarget::Container { addr: A, port: 80 }
    );
}

#[test]
fn a_node_without_a_usable_address_says_so_only_when_there_are_others() {
    let mut set = assignments(false);
    assert_eq!(
        Nodes::of(&set, Some([192, 0, 2, 3].into())),
        Nodes::default()
    );
    set.data_path_port = 4789;
    assert_eq!(Nodes::of(&set, None), Nodes::default());
    set.peers = vec![DataPeer {
        node: node(5),
        addr: [192, 0, 2, 5].into(),
        is_down: false,
        key: None,
    }];
    let nodes = Nodes::of(&set, None);
    assert!(nodes.problems[0].contains("--data-path-addr"));
    assert_eq!(
        desired(&set, &BTreeSet::new(), &BTreeMap::new(), &nodes)[0].overlay,
        None
    );
}

#[test]
fn nodes_at_ipv6_addresses_reach_each_other_and_no_others() {
    let mut set = assignments(false);
    set.data_path_port = 4789;
    let peer = |n, addr: &str| DataPeer {
        node: node(n),
        addr: addr.parse().unwrap(),
        is_down: false,
        key: None,
    };
    set.peers = vec![peer(5, "192.0.2.5"), peer(7, "2001:db8::7")];
    let local: IpAddr = "2001:db8::3".parse().unwrap();
    let nodes = Nodes::of(&set, Some(local));
    let overlay = desired(&set, &BTreeSet::new(), &BTreeMap::new(), &nodes)[0]
        .overlay
        .clone();
    let overlay = overlay.unwrap();
    assert_eq!(overlay.local, local);
    assert_eq!(overlay.peers, [set.peers[1].addr].into());
    assert_eq!(nodes.problems.len(), 1, "{:?}", nodes.problems);
    assert!(nodes.problems[0].contains("192.0.2.5"));
}

#[test]
fn an_encrypted_network_reaches_the_nodes_whose_keys_are_known_and_no_others() {
    let mut set = assignments(false);
    set.data_path_port = 4789;
    let network = Arc::make_mut(&mut set.networks[0]);
    network.encrypted = true;
    network.endpoints[0].node = node(6);
    let peer = |n, key| DataPeer {
        node: node(n),
        addr: [192, 0, 2, n].into(),
        is_down: false,
        key,
    };
    let key = TunnelKey([5; 32]);
    set.peers = vec![peer(5, Some(key)), peer(6, None)];
    let nodes = |can| Nodes::of(&set, Some([192, 0, 2, 1].into())).encrypting(&set, can);
    let there = IpAddr::from([192, 0, 2, 5]);
    let overlay = nodes(true).overlay(&set.networks[0]).unwrap();
    assert_eq!(overlay.peers, [there].into());
    assert_eq!(overlay.keys, Some([(there, key)].into()));
    assert_eq!(overlay.remote, BTreeMap::new());
    // Entries of the time before a node left, with its address or its key, do not count.
    let mut rejoined = set.clone();
    let gone = |n, addr: u8, key| DataPeer {
        node: node(n),
        addr: [192, 0, 2, addr].into(),
        is_down: true,
        key: Some(TunnelKey([key; 32])),
    };
    rejoined.peers.extend([gone(9, 5, 9), gone(10, 10, 5)]);
    let all = Nodes::of(&rejoined, Some([192, 0, 2, 1].into())).encrypting(&rejoined, true);
    let overlay = all.overlay(&set.networks[0]).unwrap();
    assert_eq!(overlay.keys, Some([(there, key)].into()));

    let overlay = nodes(false).overlay(&set.networks[0]).unwrap();
    assert_eq!(
        (overlay.peers, overlay.keys),
        (BTreeSet::new(), Some(BTreeMap::new()))
    );
    for (can, who) in [(true, node(6).to_string()), (false, "this node".to_owned())] {
        let [problem] = &nodes(can).problems[..] else {
            panic!("one node lacks it");
        };
        assert!(
            problem.contains(&who) && problem.contains("WireGuard"),
            "{problem}"
        );
    }
    Arc::make_mut(&mut set.networks[0]).encrypted = false;
    let nodes = Nodes::of(&set, Some([192, 0, 2, 1].into())).encrypting(&set, false);
    assert_eq!(nodes.problems, [""; 0]);
    let overlay = nodes.overlay(&set.networks[0]).unwrap();
    assert_eq!((overlay.peers.len(), overlay.keys), (2, None));
}

#[test]
fn names_lead_to_the_vip_and_to_the_tasks() {
    let state = &desired(
        &assignments(false),
        &BTreeSet::new(),
        &BTreeMap::new(),
        &Nodes::default(),
    )[0];
    assert_eq!(lead(state, "web"), [VIP]);
    assert_eq!(lead(state, "www"), [VIP]);
    assert_eq!(lead(state, "tasks.web"), [A, B]);
    let id = TaskId::from_random([2; 17]).container();
    for name in ["web.1.x", "db-1", id.short()] {
        assert_eq!(lead(state, name), [A], "{name}");
    }
    let mut set = assignments(false);
    "web".clone_into(&mut Arc::make_mut(&mut set.networks[0]).endpoints[0].hostname);
    let nobody = (BTreeSet::new(), BTreeMap::new(), Nodes::default());
    let state = &desired(&set, &nobody.0, &nobody.1, &nobody.2)[0];
    assert_eq!(lead(state, "web"), [VIP]);
    assert_eq!(
        state.vips,
        [Vip {
            addr: VIP,
            backends: vec![A, B]
        }]
    );
}

#[test]
fn a_task_that_is_gone_is_neither_balanced_to_nor_named() {
    let set = assignments(false);
    let gone = [(set.networks[0].id, A)].into();
    let state = &desired(&set, &gone, &BTreeMap::new(), &Nodes::default())[0];
    assert_eq!(state.vips[0].backends, [B]);
    assert_eq!(lead(state, "tasks.web"), [B]);
    assert!(lead(state, "web.1.x").is_empty());
}

#[test]
fn an_address_of_an_ended_task_serves_again_once_it_is_anothers() {
    let mut set = assignments(false);
    let network = set.networks[0].id;
    let mut ended = crate::task::tests::task();
    ended.desired = shoal_types::Desired::Shutdown;
    ended.attachments = vec![NetworkAttachment {
        network,
        addr: A,
        aliases: Vec::new(),
    }];
    Arc::make_mut(&mut set.networks[0]).endpoints[0].task = ended.id;
    let shown = || [(&ended, TaskState::Shutdown)].into_iter();
    assert_eq!(gone(&set, shown()), [(network, A)].into());
    // On another node, where this one sees nothing of it.
    Arc::make_mut(&mut set.networks[0]).endpoints[0].task = TaskId::from_random([2; 17]);
    assert_eq!(gone(&set, shown()), BTreeSet::new());
}

#[test]
fn a_port_that_a_program_of_the_node_has_is_left_to_it_and_the_task_says_so() {
    let set = assignments(true);
    let nobody = (BTreeSet::new(), BTreeMap::new(), Nodes::default());
    let mut networks = desired(&set, &nobody.0, &nobody.1, &nobody.2);
    let port = (datapath::Protocol::Tcp, 8080);
    assert_eq!(published(&networks), [port.into()].into());
    let user = PortUser {
        addr: Some(([0, 0, 0, 0], 8080).into()),
        program: Some(("httpd".to_owned(), 12)),
        ..PortUser::default()
    };
    let taken = [(port, user)].into();
    skip_taken(&mut networks, &taken);
    assert_eq!(networks[0].published, []);
    let mut task = crate::task::tests::task();
    assert_eq!(unpublished(&task, &set, &taken), "");
    task.service = set.networks[0].services[0].id;
    assert_eq!(
        unpublished(&task, &set, &taken),
        "port 8080/tcp is not published on this node: it is in use by httpd (process 12) at 0.0.0.0:8080"
    );
    assert_eq!(unpublished(&task, &set, &BTreeMap::new()), "");
}

#[test]
fn the_ingress_network_publishes_and_has_no_names() {
    let state = &desired(
        &assignments(true),
        &BTreeSet::new(),
        &BTreeMap::new(),
        &Nodes::default(),
    )[0];
    assert!(state.names.is_empty() && state.group_names.is_empty());
    let to = PublishedTarget::Vip {
        addr: VIP,
        port: 80,
    };
    let tcp = datapath::Protocol::Tcp;
    assert_eq!(
        state.published,
        [Published {
            protocol: tcp,
            host_ip: None,
            port: 8080,
            to
        }]
    );
}

/// Also checks that a cache from other inputs does not change the result.
fn desired(
    set: &Assignments,
    gone: &BTreeSet<(NetworkId, Ipv4Addr)>,
    ports: &BTreeMap<TaskId, Vec<PortConfig>>,
    nodes: &Nodes,
) -> Vec<NetworkState> {
    let cache = &mut NameCache::default();
    super::desired(set, &BTreeSet::new(), ports, &Nodes::default(), cache);

    let states = super::desired(set, gone, ports, nodes, cache);
    assert_eq!(
        states,
        super::desired(set, gone, ports, nodes, &mut NameCache::default())
    );
    states
}
