//! Validates the desired state. This module is pure. An invalid object is removed from the set without affecting the
//! others.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use foldhash::HashSet;
use shoal_types::spec::Ipv4Net;

use crate::{
    error::{ApplyError, Refusal},
    ipv6::next_hop,
    model::{BridgeMode, GroupName, NetworkState, Overlay, Published, PublishedTarget, Vip},
    netlink::Net,
};

/// A desired set that contains only valid objects.
#[derive(Debug, Default)]
pub(crate) struct Checked {
    pub(crate) networks: BTreeMap<String, Arc<NetworkState>>,
    /// Networks that were rejected entirely. Their kernel state is left unchanged.
    pub(crate) refused: BTreeSet<String>,
    pub(crate) errors: Vec<ApplyError>,
}

/// Validates a desired set. `can_ipv6` returns whether a network can have IPv6.
pub(crate) fn check(
    desired: Vec<NetworkState>,
    pool: Ipv4Net,
    can_ipv6: impl Fn(&NetworkState) -> bool,
) -> Checked {
    let mut checked = Checked::default();
    let (mut ports, mut vnis) = (BTreeMap::new(), BTreeMap::new());
    let mut reached = Vec::new();
    for mut state in desired {
        let mut refusals = Vec::new();
        let whole = if checked.networks.contains_key(&state.id) {
            Err(Refusal::DuplicateNetwork)
        } else {
            check_network(&state, pool).and_then(|()| check_tunnel(&state, &vnis))
        };
        if let Err(reason) = whole {
            if !checked.networks.contains_key(&state.id) {
                checked.refused.insert(state.id.clone());
            }
            checked.errors.push(ApplyError::Refused {
                network: state.id,
                reason,
            });
            continue;
        }
        if let Some(overlay) = &state.overlay {
            vnis.insert(overlay.vni, state.id.clone());
        }
        check_access(&mut state, &mut reached, &mut refusals);
        check_vips(&mut state, &mut refusals);
        check_remote(&mut state, &mut refusals);
        check_published(&mut state, &mut ports, &mut refusals);
        if !are_normalized(&state.names) {
            state.names = Arc::new(fold_names(&state.names));
        }
        if !state.group_names.keys().all(|name| is_folded(name)) {
            state.group_names = Arc::new(fold_group_names(Arc::unwrap_or_clone(state.group_names)));
        }
        state.ipv6 =
            state.ipv6 && (state.has_egress() || state.subnet6.is_some()) && can_ipv6(&state);
        state.subnet6 = state.subnet6.filter(|_| state.ipv6);
        for reason in refusals {
            let network = state.id.clone();
            checked.errors.push(ApplyError::Refused { network, reason });
        }
        checked.refused.remove(&state.id);
        checked.networks.insert(state.id.clone(), Arc::new(state));
    }
    checked
}

/// Returns whether a container, a gateway or a VIP can have this address.
pub(crate) fn is_host_address(subnet: Ipv4Net, addr: Ipv4Addr) -> bool {
    subnet.contains(addr) && addr != subnet.addr() && Some(addr) != subnet.nth(subnet.len() - 1)
}

pub(crate) fn is_id(id: &str) -> bool {
    (1..=64).contains(&id.len())
        && !id.starts_with('.')
        && id
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
}

/// Returns whether [`fold_names`] would change nothing.
fn are_normalized(names: &BTreeMap<String, Vec<Ipv4Addr>>) -> bool {
    let is_sorted = |addrs: &[Ipv4Addr]| addrs.is_sorted_by(|one, next| one < next);
    names
        .iter()
        .all(|(name, addrs)| is_folded(name) && is_sorted(addrs))
}

/// Converts names to lower case, and merges the addresses of names that differ only in case.
pub(crate) fn fold_names(
    names: &BTreeMap<String, Vec<Ipv4Addr>>,
) -> BTreeMap<String, Vec<Ipv4Addr>> {
    let mut folded: BTreeMap<String, Vec<Ipv4Addr>> = BTreeMap::new();
    for (name, addrs) in names {
        folded.entry(fold(name)).or_default().extend(addrs);
    }
    for addrs in folded.values_mut() {
        addrs.sort_unstable();
        addrs.dedup();
    }
    folded
}

fn fold_group_names(names: BTreeMap<String, Vec<GroupName>>) -> BTreeMap<String, Vec<GroupName>> {
    let mut folded: BTreeMap<String, Vec<GroupName>> = BTreeMap::new();
    for (name, mut meanings) in names {
        folded.entry(fold(&name)).or_default().append(&mut meanings);
    }
    folded
}

fn fold(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

fn is_folded(name: &str) -> bool {
    !name.ends_with('.') && !name.bytes().any(|byte| byte.is_ascii_uppercase())
}

fn check_network(state: &NetworkState, pool: Ipv4Net) -> Result<(), Refusal> {
    let (subnet, gateway) = (state.subnet, state.gateway);
    if !is_id(&state.id) {
        return Err(Refusal::Id);
    }
    if !(8..=30).contains(&subnet.prefix()) {
        return Err(Refusal::Subnet(subnet));
    }
    if subnet.overlaps(pool) && state.lan().is_none() {
        return Err(Refusal::SubnetInPool(subnet, pool));
    }
    if !is_host_address(subnet, gateway) {
        return Err(Refusal::Gateway { gateway, subnet });
    }
    Ok(())
}

/// Validates the overlay settings that apply to the whole network.
fn check_tunnel(state: &NetworkState, vnis: &BTreeMap<u32, String>) -> Result<(), Refusal> {
    let Some(Overlay {
        vni, port, local, ..
    }) = state.overlay
    else {
        return Ok(());
    };
    if !(1..1 << 24).contains(&vni) {
        return Err(Refusal::Vni(vni));
    }
    if let Some(by) = vnis.get(&vni) {
        let by = by.clone();
        return Err(Refusal::VniTaken { vni, by });
    }
    if port == 0 {
        return Err(Refusal::OverlayPort);
    }
    if !is_node_address(local) {
        return Err(Refusal::NodeAddress(local));
    }
    Ok(())
}

/// Disables host access if the subnet overlaps one in `reached`, because the host can route each address to only one
/// network.
fn check_access(
    state: &mut NetworkState,
    reached: &mut Vec<(Net, String)>,
    refusals: &mut Vec<Refusal>,
) {
    let is_between_nodes = state.is_ingress() || state.overlay.is_some();
    let mut host_access = state.has_host_access();
    let NetworkState {
        id,
        subnet,
        subnet6,
        ..
    } = state;
    let v6 = subnet6.as_mut();
    let v6 = v6.map(|own| (own.subnet.into(), &mut own.host_access));
    for (subnet, access) in [(Net::from(*subnet), &mut host_access)]
        .into_iter()
        .chain(v6)
    {
        let taken = reached.iter().find(|(other, _)| other.overlaps(subnet));
        let refusal = match taken {
            _ if !*access => continue,
            _ if is_between_nodes => Refusal::AccessBetweenNodes,
            Some((_, by)) => Refusal::SubnetTaken {
                subnet,
                by: by.clone(),
            },
            None => {
                reached.push((subnet, id.clone()));
                continue;
            }
        };
        refusals.push(refusal);
        *access = false;
    }
    if !host_access {
        state.fall_back(BridgeMode::Nat);
    }
    let lacks_access6 = state.subnet6.as_ref().is_some_and(|own| !own.host_access);
    if lacks_access6 || !state.vips.is_empty() {
        state.route_instead();
    }
}

fn is_node_address(addr: IpAddr) -> bool {
    let is_broadcast = matches!(addr, IpAddr::V4(addr) if addr.is_broadcast());
    !addr.is_unspecified() && !addr.is_multicast() && !is_broadcast
}

/// Removes invalid peers from the overlay, together with their remote addresses.
fn check_remote(state: &mut NetworkState, refusals: &mut Vec<Refusal>) {
    let (subnet, gateway) = (state.subnet, state.gateway);
    let Some(Overlay {
        local,
        peers,
        remote,
        ..
    }) = &mut state.overlay
    else {
        return;
    };
    let mut dropped = BTreeSet::new();
    let mut hops = BTreeMap::from([(next_hop(*local), *local)]);
    peers.retain(|peer| {
        let refusal = if !is_node_address(*peer) {
            Refusal::NodeAddress(*peer)
        } else if peer == local {
            Refusal::NodeIsThis(*peer)
        } else if peer.is_ipv4() != local.is_ipv4() {
            let (node, local) = (*peer, *local);
            Refusal::NodeVersion { node, local }
        } else if let Some(other) = hops.insert(next_hop(*peer), *peer) {
            hops.insert(next_hop(other), other);
            Refusal::NodesAlike(other, *peer)
        } else if next_hop(*peer) == gateway {
            // A node's address is used as a next hop, which must not be a local address.
            Refusal::NodeIsGateway(*peer)
        } else {
            return true;
        };
        refusals.push(refusal);
        dropped.insert(*peer);
        false
    });
    remote.retain(|addr, node| {
        let is_vip = state.vips.binary_search_by_key(addr, |vip| vip.addr);
        if !is_host_address(subnet, *addr) || *addr == gateway || is_vip.is_ok() {
            let addr = *addr;
            refusals.push(Refusal::Remote { addr, subnet });
            return false;
        }
        let is_known = peers.contains(node);
        if !is_known && !dropped.contains(node) {
            refusals.push(Refusal::UnknownPeer {
                addr: *addr,
                node: *node,
            });
        }
        is_known
    });
}

fn check_vips(state: &mut NetworkState, refusals: &mut Vec<Refusal>) {
    let (subnet, gateway) = (state.subnet, state.gateway);
    // The sort is stable, so the first of two VIPs with the same address is kept.
    state.vips.sort_by_key(|vip| vip.addr);
    let mut last = None;
    state.vips.retain(|&Vip { addr, .. }| {
        let refusal = if !is_host_address(subnet, addr) || addr == gateway {
            Refusal::VipAddress { addr, subnet }
        } else if last.replace(addr) == Some(addr) {
            Refusal::DuplicateVip(addr)
        } else {
            return true;
        };
        refusals.push(refusal);
        false
    });
    let vips: HashSet<Ipv4Addr> = state.vips.iter().map(|vip| vip.addr).collect();
    for Vip {
        addr: vip,
        backends,
    } in &mut state.vips
    {
        backends.sort_unstable();
        backends.dedup();
        backends.retain(|backend| {
            let good =
                is_host_address(subnet, *backend) && *backend != gateway && !vips.contains(backend);
            if !good {
                refusals.push(Refusal::Backend {
                    vip: *vip,
                    backend: *backend,
                    subnet,
                });
            }
            good
        });
    }
}

type PortKey = (crate::model::Protocol, IpAddr, u16);

/// Returns one key for each family in which the port is published. A port on one address takes precedence over a port on all
/// addresses, so those two do not conflict.
fn port_keys(published: &Published) -> impl Iterator<Item = PortKey> {
    let addrs = match published.host_ip {
        None => [
            Some(Ipv4Addr::UNSPECIFIED.into()),
            Some(Ipv6Addr::UNSPECIFIED.into()),
        ],
        one => [one, None],
    };
    let key = |addr: IpAddr| (published.protocol, addr, published.port);
    addrs.into_iter().flatten().map(key)
}

fn check_published(
    state: &mut NetworkState,
    ports: &mut BTreeMap<PortKey, String>,
    refusals: &mut Vec<Refusal>,
) {
    let mut published = std::mem::take(&mut state.published);
    published.retain(|port| match check_port(state, port, ports) {
        Ok(()) => {
            ports.extend(port_keys(port).map(|key| (key, state.id.clone())));
            true
        }
        Err(refusal) => {
            refusals.push(refusal);
            false
        }
    });
    published.sort_unstable_by_key(|port| (port.protocol, port.host_ip, port.port));
    state.published = published;
}

fn check_port(
    state: &NetworkState,
    published: &Published,
    ports: &BTreeMap<PortKey, String>,
) -> Result<(), Refusal> {
    let subnet = state.subnet;
    let port = published.to_string();
    let (PublishedTarget::Vip { port: target, .. }
    | PublishedTarget::Container { port: target, .. }) = published.to;
    if published.port == 0 || target == 0 {
        return Err(Refusal::PortZero(port));
    }
    if !state.has_egress() {
        return Err(Refusal::PublishedInternal(port));
    }
    if let Some(by) = port_keys(published).find_map(|key| ports.get(&key)) {
        return Err(Refusal::PortTaken {
            port,
            by: by.clone(),
        });
    }
    // Only the ingress network routes replies from remote containers back through this node.
    let is_elsewhere = |addr: &Ipv4Addr| {
        let overlay = state.overlay.as_ref().filter(|_| !state.is_ingress());
        overlay.is_some_and(|overlay| overlay.remote.contains_key(addr))
    };
    match published.to {
        PublishedTarget::Vip { addr, .. } => {
            let Ok(at) = state.vips.binary_search_by_key(&addr, |vip| vip.addr) else {
                return Err(Refusal::NoSuchVip { port, addr });
            };
            let elsewhere = state.vips[at]
                .backends
                .iter()
                .find(|addr| is_elsewhere(addr));
            match elsewhere {
                Some(addr) => Err(Refusal::PortElsewhere { port, addr: *addr }),
                None => Ok(()),
            }
        }
        PublishedTarget::Container { addr, .. } => {
            if !is_host_address(subnet, addr) {
                Err(Refusal::Target { port, addr, subnet })
            } else if is_elsewhere(&addr) {
                Err(Refusal::PortElsewhere { port, addr })
            } else {
                Ok(())
            }
        }
    }
}
