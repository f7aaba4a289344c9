//! Gives each router node an address in every network that has routed tasks.

use std::collections::{BTreeMap, BTreeSet};

use shoal_raft_store::{AddressOwner, Change, State};
use shoal_types::{NetworkId, object::NodeState};

use super::Planner;
use crate::draft::Draft;

/// Routers take at most one in this many addresses of a network, which leaves the others to tasks.
const ROUTER_SHARE: u64 = 4;

impl Planner {
    pub(super) fn plan_routers(&mut self, draft: &mut Draft) {
        let state = &draft.state;
        let networks = routed_networks(state);
        let mut counts: BTreeMap<NetworkId, u64> = BTreeMap::new();
        let mut planned = Vec::new();
        for node in state.nodes() {
            let is_router = !networks.is_empty() && state.is_router(node);
            let mut addresses = node.extensions.router_addresses.clone();
            addresses.retain(|id, _| is_router && networks.contains(id));
            for id in addresses.keys() {
                *counts.entry(*id).or_default() += 1;
            }
            planned.push((node, is_router, addresses));
        }
        let mut changes = Vec::new();
        for (node, is_router, mut addresses) in planned {
            // A node that is down keeps its addresses, because its router may outlive its daemon.
            let allocates = is_router && node.status.state != NodeState::Down;
            for id in networks.iter().filter(|_| allocates) {
                let Some(network) = state.network(id).filter(|_| !addresses.contains_key(id))
                else {
                    continue;
                };
                let count = counts.entry(*id).or_default();
                let range = network.spec.ipam.range.unwrap_or(network.subnet);
                if *count < range.len() / ROUTER_SHARE
                    && let Ok(addr) = self.allocator.address(state, network)
                {
                    *count += 1;
                    addresses.insert(*id, addr);
                }
            }
            if addresses != node.extensions.router_addresses {
                changes.push(Change::SetRouterAddresses {
                    id: node.id,
                    addresses,
                });
            }
        }
        for change in changes {
            self.push(draft, change);
        }
    }
}

/// Returns the networks of the routed services, and the former ones in which a routed task still runs.
fn routed_networks(state: &State) -> BTreeSet<NetworkId> {
    let forwarding = state.routes().filter(|(_, route)| route.redirect.is_none());
    let current = forwarding.filter_map(|(service, _)| state.route_network(service));
    let mut networks: BTreeSet<NetworkId> = current.map(|network| network.id).collect();
    let held = state
        .nodes()
        .flat_map(|node| node.extensions.router_addresses.keys());
    let former: BTreeSet<NetworkId> = held.filter(|id| !networks.contains(*id)).copied().collect();
    networks.extend(former.into_iter().filter(|id| {
        state.addresses_in(*id).any(|(_, owner)| {
            let AddressOwner::Task(task) = owner else {
                return false;
            };
            state.task(&task).is_some_and(|task| {
                // Without routes, a task that keeps running must not keep the routers on their ports.
                (state.has_routes() || state.service(&task.service).is_none())
                    && !task.extensions.routes.is_empty()
                    && task
                        .attachments
                        .first()
                        .is_some_and(|first| first.network == *id)
            })
        })
    }));
    networks
}
