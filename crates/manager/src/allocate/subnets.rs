//! Allocates the subnet and VXLAN id of a new network.

use std::collections::BTreeSet;

use shoal_raft_store::State;
use shoal_types::{NetworkId, object::Cluster, spec::Ipv4Net};

use super::error::AllocateError;

/// The first VXLAN id to allocate. Lower ids are left for operators and for a Docker swarm on the same machines, whose ids
/// start at 4096.
pub(super) const FIRST_VNI: u32 = 1 << 20;

pub(crate) const LAST_VNI: u32 = (1 << 24) - 1;

/// The subnet and VXLAN id reserved for a network that is being created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) network: NetworkId,
    pub(crate) subnet: Ipv4Net,
    pub(crate) vni: u32,
}

/// Returns the first free subnet of the cluster's pools. It avoids the networks of the nodes' hosts,
/// unless they leave no room.
pub(crate) fn free_subnet(
    state: &State,
    cluster: &Cluster,
    claims: &[Claim],
) -> Result<Ipv4Net, AllocateError> {
    let used = state.networks().map(|network| network.subnet);
    let used: Vec<Ipv4Net> = used
        .chain(claims.iter().map(|claim| claim.subnet))
        .collect();
    let of_hosts: BTreeSet<Ipv4Net> = state
        .nodes()
        .flat_map(|node| node.description.extensions.host_subnets.iter().copied())
        .collect();
    let avoiding = |min_prefix: u8| {
        let avoided = of_hosts.iter().filter(|own| own.prefix() >= min_prefix);
        first_free(cluster, avoided.chain(&used).copied().collect())
    };

    // A VPN may have a route to a whole pool. The smaller networks in it are still avoided.
    avoiding(0)
        .or_else(|_| avoiding(16))
        .or_else(|_| first_free(cluster, used.clone()))
}

fn first_free(cluster: &Cluster, mut used: Vec<Ipv4Net>) -> Result<Ipv4Net, AllocateError> {
    let prefix = cluster.subnet_prefix;
    used.sort_unstable_by_key(|net| (net.addr(), net.prefix()));
    for pool in &cluster.address_pools {
        if prefix < pool.prefix() {
            continue;
        }
        let size = 1u64 << (32 - u32::from(prefix));
        let count = pool.len() / size;
        // Candidates ascend, so the networks that end before one are not compared again.
        let (mut index, mut rest) = (0, used.as_slice());
        while index < count {
            let candidate = pool
                .nth(index * size)
                .and_then(|addr| Ipv4Net::containing(addr, prefix));
            let Some(candidate) = candidate else { break };
            let is_before =
                |net: &Ipv4Net| net.addr() < candidate.addr() && !net.overlaps(candidate);
            rest = &rest[rest.iter().take_while(|net| is_before(net)).count()..];
            match rest.first().filter(|net| net.overlaps(candidate)) {
                None => return Ok(candidate),
                // The candidate overlaps an existing network, so skip all candidates within that network at once.
                Some(net) => index += (net.len() / size).max(1),
            }
        }
    }
    let pools: Vec<String> = cluster
        .address_pools
        .iter()
        .map(ToString::to_string)
        .collect();
    Err(AllocateError::NoSubnet {
        pools: pools.join(", "),
        prefix,
    })
}

/// Returns the lowest free VXLAN id.
pub(crate) fn free_vni(state: &State, claims: &[Claim]) -> Option<u32> {
    let used = state.networks().map(|network| network.vni);
    let used: BTreeSet<u32> = used.chain(claims.iter().map(|claim| claim.vni)).collect();
    (FIRST_VNI..=LAST_VNI).find(|vni| !used.contains(vni))
}
