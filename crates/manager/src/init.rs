//! The options, credentials and first objects of a new cluster.

use rand::{RngExt, rng};
use shoal_raft_store::{BootstrapError, Change, Command, MembershipError, ProposeError, State};
use shoal_transport::{
    ca::{Authority, AuthorityError},
    clock,
    identity::{DEFAULT_CERTIFICATE_LIFE, Identity},
};
use shoal_types::{
    ClusterId, NetworkId, NodeId, RaftId, Timestamp, Version,
    object::{Cluster, ManagerStatus, Network, Node, NodeDescription, Trust},
    spec::{Availability, Ipam, Ipv4Net, NetworkSpec, Role},
};

use crate::{
    allocate::BRIDGE,
    control::{
        ControlError,
        network::{first_host, new_network},
    },
};

/// The subnet of the default network, which is used by tasks that specify no network. Docker's bridge uses the same subnet.
const BRIDGE_SUBNET: &str = "172.17.0.0/16";

/// Name of the network that published ports go through.
const INGRESS: &str = "ingress";

/// The id and credentials of a new cluster.
#[derive(Debug, Clone)]
pub struct Founding {
    pub cluster: ClusterId,
    pub trust: Trust,
    /// The first manager's certificate, X.509 DER.
    pub certificate: Vec<u8>,
}

impl Founding {
    /// Creates a certificate authority, and issues a manager certificate to `node` for the key in `signing_request`.
    pub fn new(node: NodeId, signing_request: &[u8]) -> Result<Self, AuthorityError> {
        let now = clock::now();
        let cluster = ClusterId::from_random(rng().random());
        let (root_certificate, root_key) = Authority::create(cluster, now);
        let authority = Authority::open(&root_certificate, &root_key)?;
        let identity = Identity {
            node,
            role: Role::Manager,
            cluster,
        };
        let certificate =
            authority.issue(signing_request, &identity, now, DEFAULT_CERTIFICATE_LIFE)?;
        let trust = Trust {
            root_certificate,
            root_key,
            worker_secret: rng().random(),
            manager_secret: rng().random(),
            certificate_life: DEFAULT_CERTIFICATE_LIFE,
            revoked: Vec::new(),
        };
        Ok(Self {
            cluster,
            trust,
            certificate,
        })
    }
}

/// The options of a new cluster.
#[derive(Debug, Clone)]
pub struct InitOptions {
    /// The cluster's settings. The ingress network gets the first subnet of its pools.
    pub cluster: Cluster,
    /// The description of this node, which is the first node of the cluster.
    pub description: NodeDescription,
    /// This node's advertised address; empty in local mode.
    pub addr: String,
    /// The `host:port` address of this node's cluster port. It is empty in local mode.
    pub manager_addr: String,
    pub availability: Availability,
    /// The subnet of the default bridge network.
    pub bridge_subnet: Ipv4Net,
}

impl InitOptions {
    /// Returns options with Docker's defaults.
    pub fn new(founding: &Founding, description: NodeDescription) -> Self {
        Self {
            cluster: Cluster::new(founding.cluster, founding.trust.clone()),
            description,
            addr: String::new(),
            manager_addr: String::new(),
            availability: Availability::Active,
            bridge_subnet: BRIDGE_SUBNET.parse().expect("written as a network"),
        }
    }
}

/// Why a cluster could not be created.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    #[error("{field}: {message}")]
    Invalid {
        field: &'static str,
        message: String,
    },
    #[error("failed to start the raft group")]
    Bootstrap(#[from] BootstrapError),
    #[error("failed to store the new cluster")]
    Propose(#[source] ProposeError),
    #[error("failed to allocate the predefined networks")]
    Networks(#[source] ControlError),
    #[error("failed to set this manager's address in the raft group")]
    Address(#[source] MembershipError),
}

/// Returns the changes that create the cluster, its first node and the predefined networks.
pub(crate) fn first_changes(
    options: InitOptions,
    node: NodeId,
    raft: RaftId,
    now: Timestamp,
) -> Result<Vec<Change>, InitError> {
    let mut node = Node::new(node, Role::Manager, options.description, now);
    node.spec.availability = options.availability;
    node.status.addr = options.addr;
    node.manager = Some(ManagerStatus {
        raft,
        addr: options.manager_addr,
    });
    let mut changes = vec![
        Change::CreateCluster(Box::new(options.cluster)),
        Change::CreateNode(Box::new(node)),
    ];
    // Each network's allocation takes the preceding changes into account.
    let spec = |name: &str, driver: &str, subnet: Option<Ipv4Net>| NetworkSpec {
        name: name.to_owned(),
        driver: driver.to_owned(),
        ingress: name == INGRESS,
        ipam: Ipam {
            subnet,
            gateway: subnet.map(first_host),
            range: None,
        },
        ..NetworkSpec::default()
    };
    for spec in [
        spec(INGRESS, "overlay", None),
        spec(BRIDGE, "bridge", Some(options.bridge_subnet)),
    ] {
        let mut draft = State::default();
        let command = Command {
            at: now,
            changes: changes.clone(),
        };
        draft
            .apply(Version(1), &command)
            .map_err(|rejection| InitError::Networks(rejection.into()))?;
        let network_id = NetworkId::from_random(rng().random());
        let network = new_network(&draft, &[], network_id, spec).map_err(InitError::Networks)?;
        changes.push(Change::CreateNetwork(Box::new(Network {
            // As in Docker, the ingress network may be replaced, for example by one with another subnet.
            predefined: !network.spec.ingress,
            ..network
        })));
    }
    Ok(changes)
}

/// Checks the address pools.
pub(crate) fn check(options: &InitOptions) -> Result<(), InitError> {
    let Cluster {
        subnet_prefix,
        address_pools: pools,
        ..
    } = &options.cluster;
    let invalid = |field, message| Err(InitError::Invalid { field, message });
    if !(1..=29).contains(subnet_prefix) {
        let message = format!("subnets of /{subnet_prefix} cannot be used; choose 1 to 29");
        return invalid("SubnetSize", message);
    }
    for (n, pool) in pools.iter().enumerate() {
        if pool.prefix() > *subnet_prefix {
            let message = format!("pool {pool} is smaller than one subnet of /{subnet_prefix}");
            return invalid("DefaultAddrPool", message);
        }
        let earlier = &pools[..n];
        if let Some(other) = earlier.iter().find(|other| other.overlaps(*pool)) {
            return invalid(
                "DefaultAddrPool",
                format!("pools {other} and {pool} overlap"),
            );
        }
        if pool.overlaps(options.bridge_subnet) {
            let message = format!(
                "pool {pool} overlaps {}, the subnet of the default bridge network",
                options.bridge_subnet
            );
            return invalid("DefaultAddrPool", message);
        }
    }
    if pools.is_empty() {
        return invalid("DefaultAddrPool", "at least one pool is needed".to_owned());
    }
    Ok(())
}
