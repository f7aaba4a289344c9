//! The difference between two assignment sets, so that a change in a large cluster is a small message.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use serde::{Deserialize, Serialize};

use super::assignments::{
    Assignments, DataPeer, ManagerPeer, NetworkAssignment, NetworkEndpoint, NetworkService,
};
use crate::{
    Generation, NetworkId, NodeId, ServiceId, TaskId,
    extension::AssignmentsExtensions,
    format,
    object::{Config, ContainerAttachment, Secret, Task},
    spec::Role,
};

/// Turns the set of generation `from` into that of generation `to`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AssignmentChanges {
    pub from: Generation,
    pub to: Generation,
    /// New tasks, and tasks that changed in a way that the node must act on.
    pub tasks: Vec<Arc<Task>>,
    pub tasks_gone: Vec<TaskId>,
    pub networks: Vec<NetworkChange>,
    pub networks_gone: Vec<NetworkId>,
    /// This and the other optional fields hold the complete new value, if it changed.
    pub secrets: Option<Vec<Arc<Secret>>>,
    pub configs: Option<Vec<Arc<Config>>>,
    pub role: Role,
    pub managers: Option<Vec<ManagerPeer>>,
    pub peers: Option<Vec<DataPeer>>,
    pub data_path_port: u16,
    #[serde(deserialize_with = "format::since_5")]
    pub containers: Option<Vec<ContainerAttachment>>,
    #[serde(deserialize_with = "format::since_6")]
    pub extensions: Option<AssignmentsExtensions>,
}

/// The change of one network.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum NetworkChange {
    /// The network is new, or its settings changed.
    Whole(Arc<NetworkAssignment>),
    Parts {
        id: NetworkId,
        services: Vec<NetworkService>,
        services_gone: Vec<ServiceId>,
        endpoints: Vec<NetworkEndpoint>,
        endpoints_gone: Vec<Ipv4Addr>,
    },
}

/// The difference between two lists of peers. Every node lists every other one, so sending whole
/// lists would make the failure of one node quadratic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerChanges {
    pub set: Vec<DataPeer>,
    pub gone: Vec<NodeId>,
}

impl PeerChanges {
    /// Both lists must be sorted by node.
    pub fn between(old: &[DataPeer], new: &[DataPeer]) -> Self {
        let (set, gone) = differences(old, new, |peer| peer.node);
        Self { set, gone }
    }
}

/// The changes do not apply to the current set. The agent must request a complete one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangesError {
    #[error("changes from generation {from} do not apply to generation {have}")]
    Generation { from: Generation, have: Generation },
    #[error("the changes refer to network {id}, which is not in the assignment set")]
    NoNetwork { id: NetworkId },
}

impl AssignmentChanges {
    /// Returns the changes from `old` to `new`. A task is omitted if `same` returns true for its two versions.
    pub fn between(
        old: &Assignments,
        new: &Assignments,
        same: impl Fn(&Task, &Task) -> bool,
    ) -> Self {
        let before: BTreeMap<TaskId, &Arc<Task>> = old.tasks.iter().map(|t| (t.id, t)).collect();
        let is_news = |task: &&Arc<Task>| match before.get(&task.id) {
            Some(known) => !(Arc::ptr_eq(known, task) || same(known, task)),
            None => true,
        };
        let networks = by(&old.networks, |network| network.id);
        let changed = |network: &Arc<NetworkAssignment>| match networks.get(&network.id) {
            Some(known) if Arc::ptr_eq(known, network) || known == &network => None,
            Some(known) => Some(NetworkChange::between(known, network)),
            None => Some(NetworkChange::Whole(network.clone())),
        };
        Self {
            from: old.generation,
            to: new.generation,
            tasks: new.tasks.iter().filter(is_news).cloned().collect(),
            tasks_gone: gone(&old.tasks, &new.tasks, |task| task.id),
            networks: new.networks.iter().filter_map(changed).collect(),
            networks_gone: gone(&old.networks, &new.networks, |network| network.id),
            secrets: if_changed(&old.secrets, &new.secrets),
            configs: if_changed(&old.configs, &new.configs),
            role: new.role,
            managers: if_changed(&old.managers, &new.managers),
            peers: if_changed(&old.peers, &new.peers),
            data_path_port: new.data_path_port,
            containers: if_changed(&old.containers, &new.containers),
            extensions: if_changed(&old.extensions, &new.extensions)
                .map(|changed| without_known(changed, &old.extensions)),
        }
    }

    /// Adds a change of the peers to the changes of `old`.
    pub fn change_peers(&mut self, old: &Assignments, peers: PeerChanges) {
        let unchanged = || without_known(old.extensions.clone(), &old.extensions);
        self.extensions.get_or_insert_with(unchanged).peer_changes = peers;
    }

    /// Returns `old` with these changes applied.
    pub fn apply(&self, old: &Assignments) -> Result<Assignments, ChangesError> {
        if old.generation != self.from {
            return Err(ChangesError::Generation {
                from: self.from,
                have: old.generation,
            });
        }
        let mut networks: BTreeMap<NetworkId, Arc<NetworkAssignment>> =
            old.networks.iter().map(|n| (n.id, n.clone())).collect();
        for id in &self.networks_gone {
            networks.remove(id);
        }
        for change in &self.networks {
            let network = match change {
                NetworkChange::Whole(network) => network.clone(),
                NetworkChange::Parts {
                    id,
                    services,
                    services_gone,
                    endpoints,
                    endpoints_gone,
                } => {
                    let known = networks
                        .get(id)
                        .ok_or(ChangesError::NoNetwork { id: *id })?;
                    Arc::new(NetworkAssignment {
                        services: merged(&known.services, services, services_gone, |s| s.id),
                        endpoints: merged(&known.endpoints, endpoints, endpoints_gone, |e| e.addr),
                        ..known.settings()
                    })
                }
            };
            networks.insert(network.id, network);
        }

        let mut extensions = match &self.extensions {
            Some(changed) => with_known(changed.clone(), &old.extensions),
            None => old.extensions.clone(),
        };
        let mut peers = newest(&self.peers, &old.peers);
        let PeerChanges { set, gone } = std::mem::take(&mut extensions.peer_changes);
        if !(set.is_empty() && gone.is_empty()) {
            peers = merged(&peers, &set, &gone, |peer| peer.node);
        }

        Ok(Assignments {
            generation: self.to,
            tasks: merged(&old.tasks, &self.tasks, &self.tasks_gone, |task| task.id),
            networks: networks.into_values().collect(),
            secrets: newest(&self.secrets, &old.secrets),
            configs: newest(&self.configs, &old.configs),
            role: self.role,
            managers: newest(&self.managers, &old.managers),
            peers,
            data_path_port: self.data_path_port,
            containers: newest(&self.containers, &old.containers),
            extensions,
        })
    }
}

impl NetworkChange {
    fn between(old: &NetworkAssignment, new: &Arc<NetworkAssignment>) -> Self {
        if old.settings() != new.settings() {
            return Self::Whole(new.clone());
        }
        let (services, services_gone) = differences(&old.services, &new.services, |s| s.id);
        let (endpoints, endpoints_gone) = differences(&old.endpoints, &new.endpoints, |e| e.addr);
        Self::Parts {
            id: new.id,
            services,
            services_gone,
            endpoints,
            endpoints_gone,
        }
    }
}

impl NetworkAssignment {
    /// Returns a copy without services and endpoints.
    fn settings(&self) -> Self {
        Self {
            name: self.name.clone(),
            services: Vec::new(),
            endpoints: Vec::new(),
            ..*self
        }
    }
}

/// Reduces the router's services and certificates in `new` to their difference from `old`.
fn without_known(
    mut new: AssignmentsExtensions,
    old: &AssignmentsExtensions,
) -> AssignmentsExtensions {
    if let (Some(router), Some(old)) = (&mut new.router, &old.router) {
        let removals = &mut new.router_removals;
        (router.services, removals.services) =
            differences(&old.services, &router.services, |s| s.id);
        (router.certificates, removals.certificates) =
            differences(&old.certificates, &router.certificates, |c| c.host.clone());
    }
    new
}

/// Reverses [`without_known`].
fn with_known(
    mut new: AssignmentsExtensions,
    old: &AssignmentsExtensions,
) -> AssignmentsExtensions {
    let removals = std::mem::take(&mut new.router_removals);
    if let (Some(router), Some(old)) = (&mut new.router, &old.router) {
        router.services = merged(&old.services, &router.services, &removals.services, |s| {
            s.id
        });
        router.certificates = merged(
            &old.certificates,
            &router.certificates,
            &removals.certificates,
            |c| c.host.clone(),
        );
    }
    new
}

fn if_changed<T: Clone + PartialEq>(old: &T, new: &T) -> Option<T> {
    (old != new).then(|| new.clone())
}

fn newest<T: Clone>(changed: &Option<T>, old: &T) -> T {
    changed.as_ref().unwrap_or(old).clone()
}

fn by<T, K: Ord>(items: &[T], key: impl Fn(&T) -> K) -> BTreeMap<K, &T> {
    items.iter().map(|item| (key(item), item)).collect()
}

/// Returns the added or changed items, and the keys of the removed ones. Both inputs are sorted by key, which makes
/// this linear: it runs for every node, on thousands of items.
fn differences<T: Clone + PartialEq, K: Ord>(
    old: &[T],
    new: &[T],
    key: impl Fn(&T) -> K,
) -> (Vec<T>, Vec<K>) {
    let (mut changed, mut gone) = (Vec::new(), Vec::new());
    let mut old = old.iter().peekable();
    for item in new {
        let at = key(item);
        while let Some(before) = old.next_if(|before| key(before) < at) {
            gone.push(key(before));
        }
        if old.next_if(|before| key(before) == at) != Some(item) {
            changed.push(item.clone());
        }
    }
    gone.extend(old.map(key));
    (changed, gone)
}

/// Returns the keys of the items that only `old` has.
fn gone<T, K: Ord>(old: &[T], new: &[T], key: impl Fn(&T) -> K + Copy) -> Vec<K> {
    let kept = by(new, key);
    let keys = old.iter().map(key);
    keys.filter(|key| !kept.contains_key(key)).collect()
}

/// Returns `old` without the keys in `gone` and with the items of `set`, sorted by key.
fn merged<T: Clone, K: Ord>(
    old: &[T],
    set: &[T],
    gone: &[K],
    key: impl Fn(&T) -> K + Copy,
) -> Vec<T> {
    let mut items: BTreeMap<K, T> = old.iter().map(|item| (key(item), item.clone())).collect();
    for key in gone {
        items.remove(key);
    }
    items.extend(set.iter().map(|item| (key(item), item.clone())));
    items.into_values().collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        object::{AcmeChallenge, HostTls},
        wire::{RoutedService, RouterAssignment, RouterCertificate},
    };

    fn network(
        id: u8,
        flags: bool,
        services: &[(u8, u8)],
        endpoints: &[(u8, u8)],
    ) -> NetworkAssignment {
        NetworkAssignment {
            id: NetworkId::from_random([id; 17]),
            name: format!("n{id}"),
            subnet: "10.0.1.0/24".parse().expect("a network"),
            gateway: Ipv4Addr::new(10, 0, 1, 1),
            vni: 4096 + u32::from(id),
            internal: flags,
            ingress: false,
            mtu: flags.then_some(1400),
            encrypted: flags,
            services: services
                .iter()
                .map(|(id, backends)| NetworkService {
                    id: ServiceId::from_random([*id; 17]),
                    name: format!("s{id}"),
                    aliases: Vec::new(),
                    virtual_ip: None,
                    backends: vec![Ipv4Addr::new(10, 0, 1, *backends)],
                    published: Vec::new(),
                })
                .collect(),
            endpoints: endpoints
                .iter()
                .map(|(addr, node)| NetworkEndpoint {
                    hostname: String::new(),
                    addr: Ipv4Addr::new(10, 0, 1, *addr),
                    task: TaskId::from_random([*addr; 17]),
                    name: "t".to_owned(),
                    node: NodeId::from_random([*node; 17]),
                })
                .collect(),
        }
    }

    fn pairs() -> impl Strategy<Value = Vec<(u8, u8)>> {
        proptest::collection::btree_map(0u8..6, 0u8..3, 0..6).prop_map(|m| m.into_iter().collect())
    }

    fn with_router(entries: Option<&[(u8, u8)]>) -> AssignmentsExtensions {
        let mut extensions = AssignmentsExtensions::default();
        extensions.router = entries.map(|entries| {
            let mut router = RouterAssignment::default();
            for (key, value) in entries {
                router.services.push(Arc::new(RoutedService::new(
                    ServiceId::from_random([*key; 17]),
                    &value.to_string(),
                )));
                router.certificates.push(Arc::new(RouterCertificate {
                    host: format!("{key:03}.test"),
                    tls: HostTls {
                        certificate: None,
                        challenge: Some(AcmeChallenge::Dns {
                            value: value.to_string(),
                        }),
                    },
                }));
            }
            router.services.sort_by_key(|service| service.id);
            Box::new(router)
        });
        extensions
    }

    #[test]
    fn one_route_among_many_is_a_small_change() {
        let many: Vec<(u8, u8)> = (1..200).map(|n| (n, n)).collect();
        let (old, new) = (with_router(Some(&many[1..])), with_router(Some(&many)));
        assert_eq!(without_known(new, &old), with_router(Some(&many[..1])));
    }

    prop_compose! {
        fn set(generation: u64)(
            networks in proptest::collection::btree_map(0u8..3, (any::<bool>(), pairs(), pairs()), 0..3),
            managers in 0u8..3,
            port in 0u16..2,
            routes in proptest::option::of(pairs()),
        ) -> Assignments {
            let networks = networks.iter();
            let mut networks: Vec<Arc<NetworkAssignment>> = networks
                .map(|(id, (flags, services, endpoints))| {
                    Arc::new(network(*id, *flags, services, endpoints))
                })
                .collect();
            for network in &mut networks {
                let network = Arc::make_mut(network);
                network.services.sort_by_key(|service| service.id);
            }
            networks.sort_by_key(|network| network.id);
            Assignments {
                generation: Generation(generation),
                networks,
                managers: (0..managers)
                    .map(|n| ManagerPeer {
                        node: NodeId::from_random([n; 17]),
                        addr: format!("10.0.0.{n}:2377"),
                    })
                    .collect(),
                data_path_port: port,
                extensions: with_router(routes.as_deref()),
                ..Assignments::default()
            }
        }
    }

    proptest! {
        #[test]
        fn changes_make_the_new_set_of_the_old_one(old in set(3), new in set(4)) {
            let changes = AssignmentChanges::between(&old, &new, |a, b| a == b);
            prop_assert_eq!(changes.apply(&old), Ok(new));
        }
    }

    #[test]
    fn changes_of_another_set_are_refused() {
        let old = Assignments {
            generation: Generation(3),
            ..Assignments::default()
        };
        let changes = AssignmentChanges::between(&old, &old, |a, b| a == b);
        let other = Assignments::default();
        assert_eq!(
            changes.apply(&other),
            Err(ChangesError::Generation {
                from: Generation(3),
                have: Generation(0)
            })
        );
    }

    #[test]
    fn one_backend_among_many_is_a_small_change() {
        let many: Vec<(u8, u8)> = (1..200).map(|n| (n, n)).collect();
        let old = Assignments {
            networks: vec![Arc::new(network(1, false, &many, &many))],
            ..Assignments::default()
        };
        let mut new = old.clone();
        Arc::make_mut(&mut new.networks[0]).services[7]
            .backends
            .clear();
        let changes = AssignmentChanges::between(&old, &new, |a, b| a == b);
        let NetworkChange::Parts {
            services,
            endpoints,
            ..
        } = &changes.networks[0]
        else {
            panic!("{changes:?}");
        };
        assert_eq!((services.len(), endpoints.len()), (1, 0));
    }
}
