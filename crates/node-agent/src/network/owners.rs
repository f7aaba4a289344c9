//! Determines which containers of a network keep their open connections.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use shoal_types::{
    NodeId, TaskId,
    wire::{NetworkAssignment, NetworkEndpoint},
};

/// What has failed on a node that the managers consider down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outage {
    /// The node answers probes, so its containers may still work.
    Daemon,
    Machine,
}

/// The values of the fields with these names in [`Overlay`](shoal_engine::datapath::Overlay).
#[derive(Debug, Default)]
pub(super) struct Owners {
    pub(super) owners: BTreeMap<Ipv4Addr, TaskId>,
    pub(super) stranded: BTreeSet<Ipv4Addr>,
}

impl Owners {
    pub(super) fn of(
        network: &NetworkAssignment,
        outage: impl Fn(NodeId) -> Option<Outage>,
    ) -> Self {
        let mut filled: Option<BTreeSet<&str>> = None;
        let mut has_successor = |endpoint| {
            let filled = filled.get_or_insert_with(|| {
                let endpoints = network.endpoints.iter();
                let up = endpoints.filter(|other| outage(other.node).is_none());
                up.filter_map(slot).collect()
            });
            slot(endpoint).is_some_and(|slot| filled.contains(slot))
        };

        let mut found = Self::default();
        for endpoint in &network.endpoints {
            match outage(endpoint.node) {
                // The leader has given the task up.
                Some(_) if endpoint.name.is_empty() => continue,
                // The leader does not say so if the machine has announced its shutdown, or if the
                // leader runs the previous release.
                Some(Outage::Machine) if has_successor(endpoint) => continue,
                Some(Outage::Machine) => {
                    found.stranded.insert(endpoint.addr);
                }
                Some(Outage::Daemon) | None => {}
            }
            found.owners.insert(endpoint.addr, endpoint.task);
        }
        found
    }
}

/// Returns `SERVICE.SLOT` for a task, whose name is `SERVICE.SLOT.TASK`.
fn slot(endpoint: &NetworkEndpoint) -> Option<&str> {
    let (slot, task) = endpoint.name.rsplit_once('.')?;
    (task == endpoint.task.as_str()).then_some(slot)
}

#[cfg(test)]
mod tests {
    use shoal_types::NetworkId;

    use super::*;

    #[test]
    fn a_task_keeps_its_connections_during_an_outage_until_it_is_replaced() {
        let nodes = [None, Some(Outage::Daemon), Some(Outage::Machine)];
        let nodes = [0, 1, 2].map(|n| (NodeId::from_random([n; 17]), nodes[usize::from(n)]));
        // The slot, the node, whether the task keeps its connections, and whether it is stranded.
        let cases = [
            (Some("web.1"), 0, true, false),
            (Some("web.1"), 1, true, false),
            (Some("web.1"), 2, false, false),
            (Some("web.2"), 2, true, true),
            (None, 1, false, false),
            (None, 2, false, false),
        ];
        let endpoint = |(n, (slot, node, ..)): (u8, (Option<&str>, usize, bool, bool))| {
            let task = TaskId::from_random([n; 17]);
            NetworkEndpoint {
                addr: Ipv4Addr::new(10, 0, 1, n),
                task,
                name: slot
                    .map(|slot| format!("{slot}.{task}"))
                    .unwrap_or_default(),
                node: nodes[node].0,
                hostname: String::new(),
            }
        };
        let network = NetworkAssignment {
            id: NetworkId::from_random([4; 17]),
            name: "net".to_owned(),
            subnet: "10.0.1.0/24".parse().unwrap(),
            gateway: Ipv4Addr::new(10, 0, 1, 1),
            vni: 4097,
            internal: false,
            ingress: false,
            mtu: None,
            encrypted: false,
            services: Vec::new(),
            endpoints: (2..).zip(cases).map(endpoint).collect(),
        };

        let outages = BTreeMap::from(nodes);
        let found = Owners::of(&network, |node| outages[&node]);
        for (endpoint, (.., keeps, is_stranded)) in network.endpoints.iter().zip(cases) {
            let has_owner = found.owners.contains_key(&endpoint.addr);
            let seen = (has_owner, found.stranded.contains(&endpoint.addr));
            assert_eq!(seen, (keeps, is_stranded), "{endpoint:?}");
        }
    }
}
