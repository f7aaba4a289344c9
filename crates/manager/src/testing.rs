//! Objects for tests.

use std::{collections::BTreeMap, net::Ipv4Addr};

use shoal_raft_store::Change;
use shoal_types::{
    ClusterId, NetworkId, NodeId, ServiceId, TaskId, Timestamp,
    format::FeatureLevel,
    object::{
        Cluster, Meta, Network, Node, NodeDescription, NodeResources, NodeState, NodeStatus, Task,
        Trust,
    },
    spec::{
        Availability, ContainerSpec, Ipv4Net, NetworkSpec, NodeSpec, Platform, Role, ServiceMode,
        ServiceSpec, TaskSpec,
    },
};

fn bytes(n: u32) -> [u8; 17] {
    let mut bytes = [0; 17];
    bytes[13..].copy_from_slice(&n.to_be_bytes());
    bytes
}

pub(crate) fn node_id(n: u32) -> NodeId {
    NodeId::from_random(bytes(n))
}

pub(crate) fn service_id(n: u32) -> ServiceId {
    ServiceId::from_random(bytes(n))
}

pub(crate) fn task_id(n: u32) -> TaskId {
    TaskId::from_random(bytes(n))
}

pub(crate) fn network_id(n: u32) -> NetworkId {
    NetworkId::from_random(bytes(n))
}

/// A ready manager with 2 CPUs and 1 GiB.
pub(crate) fn node(n: u32) -> Node {
    let mut description = NodeDescription::default();
    description.extensions.feature_level = FeatureLevel::FLOOR;
    Node {
        id: node_id(n),
        meta: Meta::default(),
        spec: NodeSpec {
            name: String::new(),
            labels: BTreeMap::new(),
            role: Role::Manager,
            availability: Availability::Active,
        },
        description: NodeDescription {
            hostname: format!("node-{n}"),
            platform: Platform {
                architecture: "x86_64".to_owned(),
                os: "linux".to_owned(),
            },
            resources: NodeResources {
                nano_cpus: 2_000_000_000,
                memory_bytes: 1 << 30,
                generic: Vec::new(),
            },
            ..description
        },
        status: NodeStatus {
            state: NodeState::Ready,
            message: String::new(),
            addr: format!("10.200.0.{}", n % 250),
            since: Timestamp::EPOCH,
        },
        manager: None,
        containers: Vec::new(),
        extensions: Default::default(),
    }
}

pub(crate) fn task_spec() -> TaskSpec {
    TaskSpec::new(ContainerSpec::new("shoal/hello"))
}

pub(crate) fn service_spec(name: &str, mode: ServiceMode) -> ServiceSpec {
    ServiceSpec::new(name, task_spec(), mode)
}

/// Task `id` of service `service`, slot 1, wanted and without a node.
pub(crate) fn task(service: u32, id: u32) -> Task {
    Task {
        service_name: format!("service-{service}"),
        ..Task::new(task_id(id), service_id(service), task_spec())
    }
}

/// A cluster with its two predefined networks and an attachable one, number 3.
pub(crate) fn cluster_changes() -> Vec<Change> {
    let mut cluster = Cluster::new(ClusterId::from_random([1; 17]), Trust::default());
    let network = |n: u32, name: &str, ingress: bool| {
        let subnet = Ipv4Net::containing(Ipv4Addr::new(10, 0, u8::try_from(n).unwrap() - 1, 0), 24);
        let subnet = subnet.unwrap();
        Change::CreateNetwork(Box::new(Network {
            id: network_id(n),
            meta: Meta::default(),
            spec: NetworkSpec {
                name: name.to_owned(),
                driver: "overlay".to_owned(),
                ingress,
                attachable: n == 3,
                ..NetworkSpec::default()
            },
            subnet,
            gateway: subnet.nth(1).unwrap(),
            vni: 4095 + n,
            predefined: n < 3,
        }))
    };
    cluster.extensions.feature_level = FeatureLevel::FLOOR;
    vec![
        Change::CreateCluster(Box::new(cluster)),
        network(1, "ingress", true),
        network(2, "bridge", false),
        network(3, "front", false),
    ]
}

/// Returns the command that holds a service, without the checks of a request.
pub(crate) fn hold(
    state: &shoal_raft_store::State,
    id: ServiceId,
    hold: &shoal_types::object::project::Hold,
) -> Vec<Change> {
    let stack = shoal_types::spec::stack_of(&state.service(&id).unwrap().spec.labels).unwrap();
    let edit = |name| state.edit_project(name, |own| own.hold = Some(Box::new(hold.clone())));
    let edits = hold.projects(stack).into_iter().filter_map(edit);
    let held = Some(hold.effect());
    edits.chain([Change::SetServiceHeld { id, held }]).collect()
}
