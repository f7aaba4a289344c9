use shoal_engine::network::LocalDriver;
use shoal_types::{
    ServiceId, Timestamp, object::NetworkAttachment, spec::LanDriver, wire::NetworkService,
};

use super::*;

fn node(n: u8) -> NodeId {
    NodeId::from_random([n; 17])
}

/// A configuration with the addresses .8, .10 and .11.
fn config() -> Arc<LocalNetwork> {
    Arc::new(LocalNetwork {
        id: "id".to_owned(),
        name: "office".to_owned(),
        created: Timestamp::EPOCH,
        subnet: "192.0.2.0/24".parse().unwrap(),
        gateway: [192, 0, 2, 1].into(),
        range: "192.0.2.8/30".parse().ok(),
        v6: None,
        set_aside: [("printer".to_owned(), [192, 0, 2, 9].into())].into(),
        internal: false,
        attachable: false,
        labels: BTreeMap::new(),
        options: [("parent".to_owned(), "eth0".to_owned())].into(),
        ipam_options: None,
        driver: LocalDriver::ConfigOnly,
        secondary: Vec::new(),
        secondary6: Vec::new(),
        config_from: String::new(),
    })
}

/// Returns the set of node 1 for these tasks, each given by its number and its node's number.
fn received(tasks: &[(u8, u8)]) -> Arc<Assignments> {
    let id = NetworkId::from_random([9; 17]);
    let addr = |n: u8| Ipv4Addr::new(10, 0, 1, 10 + n);
    let endpoint = |(n, on): &(u8, u8)| NetworkEndpoint {
        addr: addr(*n),
        task: TaskId::from_random([*n; 17]),
        name: format!("web.{n}"),
        node: node(*on),
        hostname: String::new(),
    };
    let task = |(n, _): &(u8, u8)| {
        let mut task = crate::task::tests::task();
        task.id = TaskId::from_random([*n; 17]);
        task.attachments = vec![NetworkAttachment {
            network: id,
            addr: addr(*n),
            aliases: Vec::new(),
        }];
        Arc::new(task)
    };
    let network = NetworkAssignment {
        id,
        name: "lan".to_owned(),
        subnet: "10.0.1.0/24".parse().unwrap(),
        gateway: [10, 0, 1, 1].into(),
        vni: 4097,
        internal: false,
        ingress: false,
        mtu: None,
        encrypted: false,
        services: vec![NetworkService {
            id: ServiceId::from_random([1; 17]),
            name: "web".to_owned(),
            aliases: Vec::new(),
            virtual_ip: None,
            backends: tasks.iter().map(|(n, _)| addr(*n)).collect(),
            published: Vec::new(),
        }],
        endpoints: tasks.iter().map(endpoint).collect(),
    };
    let mut set = Assignments {
        tasks: tasks.iter().filter(|(_, on)| *on == 1).map(task).collect(),
        networks: vec![Arc::new(network)],
        ..Assignments::default()
    };
    let lan = SwarmLan::PerNode {
        driver: LanDriver::Macvlan,
        config: "office".to_owned(),
        resolved: None,
    };
    set.extensions.lans.insert(id, lan);
    Arc::new(set)
}

fn local(tasks: &[(u8, u8)], previous: Option<&Assignments>) -> Arc<Assignments> {
    localize(&received(tasks), previous, node(1), &|_| Some(config()))
}

/// Returns the last byte of each task's address, or `None` if the task must be rejected.
fn addresses(set: &Assignments) -> Vec<Option<u8>> {
    let last = |task: &Arc<Task>| {
        let addr = task.attachments[0].addr;
        problem(task, set).is_none().then_some(addr.octets()[3])
    };
    set.tasks.iter().map(last).collect()
}

#[test]
fn local_tasks_get_addresses_of_the_range_and_keep_them() {
    let first = local(&[(1, 1), (2, 2), (3, 1)], None);
    assert_eq!(addresses(&first), [Some(8), Some(10)]);
    let network = &first.networks[0];
    assert_eq!(network.subnet, config().subnet);
    let expected = [Ipv4Addr::new(192, 0, 2, 8), Ipv4Addr::new(192, 0, 2, 10)];
    assert_eq!(network.services[0].backends, expected);
    let next = local(&[(3, 1), (4, 1), (5, 1), (6, 1)], Some(&first));
    assert_eq!(addresses(&next), [Some(10), Some(8), Some(11), None]);
}

#[test]
fn a_missing_configuration_is_named() {
    let set = localize(&received(&[(1, 1)]), None, node(1), &|_| None);
    let text = problem(&set.tasks[0], &set).unwrap();
    assert!(text.contains("configuration network office"), "{text}");
    assert_eq!(addresses(&local(&[(1, 1)], Some(&set))), [Some(8)]);
}

#[test]
fn a_set_without_such_networks_is_not_copied() {
    let set = Arc::new(Assignments::default());
    assert!(Arc::ptr_eq(&localize(&set, None, node(1), &|_| None), &set));
}
