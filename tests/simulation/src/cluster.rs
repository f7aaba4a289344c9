//! The objects that a new cluster begins with.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
};

use shoal_raft_store::Change;
use shoal_types::{
    ClusterId, Id, NetworkId, NodeId, RaftId, Timestamp,
    behavior::{Baseline, Facts},
    object::{
        Cluster, Deployment, DeploymentState, ManagerStatus, Meta, Network, Node, NodeDescription,
        NodeResources, NodeState, NodeStatus, Trust,
    },
    spec::{
        Availability, ContainerSpec, Ipv4Net, NetworkSpec, NodeSpec, Platform, Role, STACK_LABEL,
        ServiceMode, ServiceSpec, TaskSpec,
    },
};

/// Tasks kept for each slot.
pub(crate) const HISTORY: usize = 5;

/// The cluster and its two predefined networks.
pub(crate) fn founding() -> Vec<Change> {
    let cluster = Cluster::new(ClusterId::from_random([1; 17]), Trust::default());
    let network = |n: u8, name: &str, prefix: u8, ingress: bool| {
        let subnet = net(Ipv4Addr::new(10, 64 + n, 0, 0), prefix);
        Change::CreateNetwork(Box::new(Network {
            id: NetworkId::from_random([n; 17]),
            meta: Meta::default(),
            spec: NetworkSpec {
                name: name.to_owned(),
                driver: "overlay".to_owned(),
                ingress,
                ..NetworkSpec::default()
            },
            subnet,
            gateway: subnet.nth(1).expect("it has more than one address"),
            vni: 4096 + u32::from(n),
            predefined: true,
        }))
    };
    vec![
        Change::CreateCluster(Box::new(cluster)),
        network(1, "ingress", 24, true),
        network(2, "bridge", 24, false),
    ]
}

/// Enlarges a predefined network to hold over a million tasks.
pub(crate) fn widen(network: &mut Network) {
    let first = if network.spec.ingress { 16 } else { 32 };
    network.subnet = net(Ipv4Addr::new(10, first, 0, 0), 12);
    network.gateway = network.subnet.nth(1).expect("it has more than one address");
}

fn net(addr: Ipv4Addr, prefix: u8) -> Ipv4Net {
    Ipv4Net::containing(addr, prefix).expect("the prefix is below 33")
}

pub(crate) fn description(index: usize, data_addr: IpAddr) -> NodeDescription {
    NodeDescription {
        hostname: format!("host-{index}"),
        platform: Platform {
            architecture: "x86_64".to_owned(),
            os: "linux".to_owned(),
        },
        resources: NodeResources {
            nano_cpus: 2_000_000_000,
            memory_bytes: 1 << 30,
            generic: Vec::new(),
        },
        data_addr: Some(data_addr),
        ..NodeDescription::default()
    }
}

/// Returns the node object with which machine `index` joins.
pub(crate) fn node(id: NodeId, index: usize, manager: Option<usize>, data_addr: IpAddr) -> Node {
    Node {
        id,
        meta: Meta::default(),
        spec: NodeSpec {
            name: String::new(),
            labels: BTreeMap::new(),
            role: if manager.is_some() {
                Role::Manager
            } else {
                Role::Worker
            },
            availability: Availability::Active,
        },
        description: description(index, data_addr),
        containers: Vec::new(),
        status: NodeStatus {
            state: NodeState::Unknown,
            message: String::new(),
            addr: data_addr.to_string(),
            since: Timestamp::EPOCH,
        },
        manager: manager.map(|raft| ManagerStatus {
            raft: RaftId(raft as u64 + 1),
            addr: format!("host-{index}:2377"),
        }),
        extensions: Default::default(),
    }
}

pub(crate) fn service(name: &str, image: &str, mode: ServiceMode) -> ServiceSpec {
    ServiceSpec::new(name, TaskSpec::new(ContainerSpec::new(image)), mode)
}

/// Creates the record of a deployment whose `services` were seen to keep no data in their containers.
pub(crate) fn observed_deployment(
    random: [u8; 17],
    stack: &str,
    services: impl IntoIterator<Item = String>,
) -> Change {
    let mut baseline = Baseline::default();
    baseline.behavior.has_local_data = Some(false);
    let services = services
        .into_iter()
        .map(|name| (name, baseline.clone()))
        .collect();

    let mut record = Deployment::new(
        Id::from_random(random),
        format!("{stack}.1"),
        DeploymentState {
            number: 1,
            ..DeploymentState::default()
        },
    );
    record
        .labels
        .insert(STACK_LABEL.to_owned(), stack.to_owned());
    record.extensions.facts = Some(Box::new(Facts {
        services,
        ..Facts::default()
    }));
    Change::create_named(record)
}
