//! Requests that create and remove networks.

use std::net::Ipv4Addr;

use rand::{RngExt, rng};
use shoal_raft_store::{Applied, Change, ProposeError, Rejection, State};
use shoal_types::{
    NetworkId,
    object::{Cluster, Kind, Meta, Network},
    spec::{Ipv4Net, NetworkSpec},
};

use super::{
    error::{ControlError, Unavailable},
    handle::Control,
    validate,
};
use crate::allocate::{self, Claim};

/// The maximum number of attempts to choose a subnet and VXLAN id, which another network may take concurrently.
const ATTEMPTS: usize = 16;

impl Control {
    /// Creates a network. Without a subnet in `spec`, one is allocated from the cluster's pools.
    pub async fn create_network(&self, spec: NetworkSpec) -> Result<NetworkId, ControlError> {
        let id = NetworkId::from_random(rng().random());
        for _ in 0..ATTEMPTS {
            self.basis().await?;
            // Read the state while holding the lock, so that it contains every network whose claim was already released.
            let choose =
                |claims: &[Claim]| checked_network(&self.store.state(), claims, id, spec.clone());
            let (network, _guard) = self.claims.claim(choose)?;
            let chosen = spec
                .ipam
                .subnet
                .is_none_or(Ipv4Net::is_size_only)
                .then(|| network.subnet.to_string());
            let changes = vec![Change::CreateNetwork(Box::new(network))];
            match self.send(changes).await {
                Ok(_applied) => return Ok(id),
                // A previous leader has just given the same subnet or VXLAN id to another network, so choose again.
                Err(ProposeError::Rejected(Rejection::SubnetOverlap { subnet, .. }))
                    if chosen.as_ref() == Some(&subnet) => {}
                Err(ProposeError::Rejected(Rejection::VniTaken { .. })) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(Unavailable::Contention.into())
    }

    pub async fn remove_network(&self, id: NetworkId) -> Result<Applied, ControlError> {
        let state = self.basis().await?;
        let network = state.network(&id);
        if network.is_some_and(|network| network.spec.ingress) {
            let mut services = state.services();
            if let Some(service) = services.find(|s| allocate::publishes_ingress(s.ports())) {
                return Err(ControlError::InUse {
                    kind: Kind::Network,
                    message: format!(
                        "ingress network cannot be removed because service {} depends on it",
                        service.spec.name
                    ),
                });
            }
        }
        // The oldest clusters have marked their first ingress network as predefined.
        let is_first = network.is_some_and(|network| network.spec.ingress && network.predefined);
        self.propose(if is_first {
            Change::RemoveIngress { id }
        } else {
            Change::RemoveNetwork { id }
        })
        .await
    }
}

/// Validates `spec`, and returns the change that creates the network.
pub fn create_network(
    state: &State,
    id: NetworkId,
    spec: NetworkSpec,
) -> Result<Change, ControlError> {
    let network = checked_network(state, &[], id, spec)?;
    Ok(Change::CreateNetwork(Box::new(network)))
}

fn checked_network(
    state: &State,
    claims: &[Claim],
    id: NetworkId,
    spec: NetworkSpec,
) -> Result<Network, ControlError> {
    validate::network(state, &spec)?;
    new_network(state, claims, id, spec)
}

/// Returns the network for `spec`, with its subnet, gateway and VXLAN id allocated.
pub(crate) fn new_network(
    state: &State,
    claims: &[Claim],
    id: NetworkId,
    mut spec: NetworkSpec,
) -> Result<Network, ControlError> {
    let size = spec.ipam.subnet.take_if(|net| net.is_size_only());
    let subnet = if let Some(subnet) = spec.ipam.subnet {
        subnet
    } else {
        let cluster = state.cluster().ok_or(ControlError::NoCluster)?;
        let cluster = Cluster {
            subnet_prefix: size.map_or(cluster.subnet_prefix, Ipv4Net::prefix),
            ..Cluster::clone(cluster)
        };
        allocate::free_subnet(state, &cluster, claims).map_err(ControlError::precondition)?
    };
    if let Some(subnet6) = spec.extensions.subnet6
        && subnet6.nth(u128::from(subnet.len() - 1)).is_none()
    {
        let prefix = 96 + subnet.prefix();
        let message = format!(
            "subnet {subnet6} has fewer addresses than the IPv4 subnet {subnet}: use a /{prefix} or larger"
        );
        return Err(ControlError::invalid("IPAM.Config.Subnet", message));
    }
    let vni = match spec.driver_options.get(NetworkSpec::VXLAN_IDS) {
        Some(text) => requested_vni(state, claims, text)?,
        None => allocate::free_vni(state, claims).ok_or_else(|| {
            ControlError::precondition("all network identifiers are in use: remove unused networks")
        })?,
    };
    if spec.driver.is_empty() {
        "overlay".clone_into(&mut spec.driver);
    }
    Ok(Network {
        id,
        meta: Meta::default(),
        gateway: spec.ipam.gateway.unwrap_or_else(|| first_host(subnet)),
        spec,
        subnet,
        vni,
        predefined: false,
    })
}

/// Parses the VXLAN id that a user requested, and checks that it is free.
fn requested_vni(state: &State, claims: &[Claim], text: &str) -> Result<u32, ControlError> {
    let vni = text.trim().parse().ok();
    let vni = vni.filter(|vni| (1..=allocate::LAST_VNI).contains(vni));
    let vni = vni.ok_or_else(|| ControlError::Invalid {
        field: format!("Options.{}", NetworkSpec::VXLAN_IDS),
        message: format!(
            "invalid vxlan id value {text:?}: use one number from 1 to {}",
            allocate::LAST_VNI
        ),
    })?;
    let user = state.networks().find(|network| network.vni == vni);
    let claimed = claims.iter().any(|claim| claim.vni == vni);
    if user.is_none() && !claimed {
        return Ok(vni);
    }
    let name = user.map_or("another network", |network| network.spec.name.as_str());
    Err(ControlError::precondition(format!(
        "vxlan id {vni} is already used by {name}: choose another one"
    )))
}

/// Returns the first host address of `subnet`.
pub(crate) fn first_host(subnet: Ipv4Net) -> Ipv4Addr {
    subnet.nth(1).unwrap_or_else(|| subnet.addr())
}
