//! The DNS names of one network, and the rules for resolving a name for a container.
//!
//! Several groups of containers can share a network and use the same name for different things. [`meaning`] searches in
//! this order:
//! 1. the container's private names, such as links;
//! 2. the names of the container's group, in any of its networks;
//! 3. the names visible to everyone, in the first of its networks that has the name.

use std::{
    collections::{BTreeMap, HashMap},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, OnceLock},
};

use serde::{Deserialize, Serialize};
use shoal_types::spec::Ipv4Net;

use crate::{
    check::fold_names,
    model::{ContainerEndpoints, GroupName, NetworkState},
    subnet6::Subnet6,
};

/// Names of one network, in lower case and without the final dot.
#[derive(Debug, Clone)]
pub(super) struct Zone {
    pub(super) settings: Settings,
    names: BTreeMap<String, Vec<Ipv4Addr>>,
    group_names: BTreeMap<String, Vec<GroupName>>,
    /// The reverse index. It is built on first use, because names change often and reverse lookups are rare.
    by_address: OnceLock<HashMap<Ipv4Addr, String>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Settings {
    /// The network's name.
    pub(super) name: String,
    subnet: Ipv4Net,
    pub(super) subnet6: Option<Subnet6>,
    /// Whether unknown names are forwarded to the host's servers, which requires external access.
    pub(super) forwards: bool,
    /// Whether the host has no route to the network, so that its addresses mean other machines there.
    is_hidden: bool,
}

/// The new value of each changed name, or `None` if the name was removed.
type Changes<T> = Vec<(String, Option<T>)>;

/// The difference between two versions of a zone.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ZoneChange {
    settings: Settings,
    names: Changes<Vec<Ipv4Addr>>,
    group_names: Changes<Vec<GroupName>>,
}

impl ZoneChange {
    /// Returns the change that makes `zone` match a validated state, or `None` if it already does.
    pub(super) fn between(zone: Option<&Zone>, state: &NetworkState) -> Option<Self> {
        let change = Self {
            settings: Settings {
                name: state.name.clone(),
                subnet: state.subnet,
                subnet6: state.subnet6.clone(),
                forwards: state.has_egress() && !state.is_inbound_only,
                is_hidden: state.is_routed() && !state.has_host_access(),
            },
            names: changes(zone.map(|zone| &zone.names), &state.names),
            group_names: changes(zone.map(|zone| &zone.group_names), &state.group_names),
        };
        let has_same_names = change.names.is_empty() && change.group_names.is_empty();
        let has_same_settings = zone.is_some_and(|zone| zone.settings == change.settings);
        (!has_same_names || !has_same_settings).then_some(change)
    }
}

/// Compares two maps in one pass.
fn changes<T: Clone + PartialEq>(
    old: Option<&BTreeMap<String, T>>,
    new: &BTreeMap<String, T>,
) -> Changes<T> {
    let (mut found, mut old) = (Vec::new(), old.into_iter().flatten().peekable());
    for (name, value) in new {
        while let Some((removed, _)) = old.next_if(|(other, _)| *other < name) {
            found.push((removed.clone(), None));
        }
        let before = old.next_if(|(other, _)| *other == name);
        if before.is_none_or(|(_, before)| before != value) {
            found.push((name.clone(), Some(value.clone())));
        }
    }
    found.extend(old.map(|(removed, _)| (removed.clone(), None)));
    found
}

fn apply<T>(map: &mut BTreeMap<String, T>, changes: Changes<T>) {
    for (name, value) in changes {
        match value {
            Some(value) => map.insert(name, value),
            None => map.remove(&name),
        };
    }
}

/// A container that sends DNS queries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Client {
    pub(super) owner: String,
    /// The container's networks in search order, each with its address there.
    pub(super) endpoints: Vec<(String, Ipv4Addr)>,
    group: Arc<str>,
    /// Names that only this container can resolve.
    names: BTreeMap<String, Vec<Ipv4Addr>>,
    /// The container's own servers, which replace the host's.
    pub(super) upstreams: Option<Vec<SocketAddr>>,
}

impl Client {
    pub(super) fn new(container: &ContainerEndpoints) -> Self {
        let endpoints = container.endpoints.iter();
        let mut endpoints: Vec<_> = endpoints.map(|at| (at.network.clone(), at.addr)).collect();
        // Networks that are not in `search` come last, in their original order.
        let place = |id: &String| container.search.iter().position(|other| other == id);
        endpoints.sort_by_key(|(id, _)| place(id).unwrap_or(usize::MAX));
        Self {
            owner: container.owner.clone(),
            endpoints,
            group: container.group.clone(),
            names: fold_names(&container.names),
            upstreams: container.dns.clone(),
        }
    }
}

/// The result of resolving a name.
#[derive(Debug)]
pub(super) struct Meaning<'a> {
    pub(super) addrs: Vec<Ipv4Addr>,
    /// The networks that the addresses are of.
    zones: &'a [Arc<Zone>],
}

impl Meaning<'_> {
    /// Returns the IPv6 addresses of the same containers.
    pub(super) fn v6(&self) -> impl Iterator<Item = Ipv6Addr> {
        let of = |addr: &Ipv4Addr| self.zones.iter().find_map(|zone| zone.v6(*addr));
        self.addrs.iter().filter_map(of)
    }
}

/// Resolves the lower-case `name` for a container in the networks of `zones`. Returns `None` if none of them has the name.
pub(super) fn meaning<'a>(
    client: &Client,
    zones: &'a [Arc<Zone>],
    name: &str,
) -> Option<Meaning<'a>> {
    if let Some(addrs) = client.names.get(name) {
        let addrs = addrs.clone();
        return Some(Meaning { addrs, zones });
    }
    let whose = [Whose::Group(&client.group), Whose::Anybody];
    // Searches each zone for the name that it is paired with.
    let first = |of: &[(&'a [Arc<Zone>], &str)]| {
        let found = |whose: &Whose<'_>| {
            of.iter().find_map(|&(zones, name)| {
                let addrs = zones.first()?.addresses(name, *whose)?;
                Some(Meaning { addrs, zones })
            })
        };
        whose.iter().find_map(found)
    };
    let plain: Vec<_> = zones.chunks(1).map(|zone| (zone, name)).collect();
    // `web.back` is `web` in the network `back`.
    let full = || {
        let here = |&(zone, name): &(&'a [Arc<Zone>], _)| {
            Some((zone, zone.first()?.without_network(name)?))
        };
        plain.iter().filter_map(here).collect::<Vec<_>>()
    };
    first(&plain).or_else(|| first(&full()))
}

#[derive(Clone, Copy)]
enum Whose<'a> {
    Group(&'a str),
    Anybody,
}

impl Zone {
    /// Creates a zone from its difference to an empty one.
    pub(super) fn new(contents: ZoneChange) -> Self {
        let mut zone = Self {
            settings: contents.settings.clone(),
            names: BTreeMap::new(),
            group_names: BTreeMap::new(),
            by_address: OnceLock::new(),
        };
        zone.apply(contents);
        zone
    }

    /// The inverse of [`Self::new`].
    pub(super) fn contents(&self) -> ZoneChange {
        ZoneChange {
            settings: self.settings.clone(),
            names: changes(None, &self.names),
            group_names: changes(None, &self.group_names),
        }
    }

    pub(super) fn apply(&mut self, change: ZoneChange) {
        self.settings = change.settings;
        apply(&mut self.names, change.names);
        apply(&mut self.group_names, change.group_names);
        self.by_address = OnceLock::new();
    }

    /// Returns a zone for 10.0.1.0/24 with external access.
    #[cfg(test)]
    pub(super) fn for_test(name: &str, names: BTreeMap<String, Vec<Ipv4Addr>>) -> Self {
        let settings = Settings {
            name: name.to_owned(),
            subnet: "10.0.1.0/24".parse().unwrap(),
            subnet6: None,
            forwards: true,
            is_hidden: true,
        };
        Self {
            settings,
            names,
            group_names: BTreeMap::new(),
            by_address: OnceLock::new(),
        }
    }

    /// Returns whether the network's subnet keeps its containers from reaching the machine that the host knows as `addr`.
    pub(super) fn shadows(&self, addr: IpAddr) -> bool {
        self.settings.is_hidden
            && matches!(addr, IpAddr::V4(addr) if self.settings.subnet.contains(addr))
    }

    /// Returns whether the containers have IPv6 with external access.
    pub(super) fn has_ipv6(&self) -> bool {
        self.settings.forwards && self.settings.subnet6.is_some()
    }

    fn own_names(&self) -> HashMap<Ipv4Addr, String> {
        let mut by_address: HashMap<Ipv4Addr, (Rank<'_>, &str)> = HashMap::new();
        let mut consider = |name, addrs: &[Ipv4Addr]| {
            let rank = rank(name, addrs);
            for addr in addrs {
                let best = by_address.entry(*addr).or_insert((rank, name));
                if rank > best.0 {
                    *best = (rank, name);
                }
            }
        };
        for (name, addrs) in &self.names {
            consider(name, addrs);
        }
        for (name, meanings) in &self.group_names {
            // A name that has other addresses in another group is not unique to this address.
            consider(name, &union(meanings.iter()));
        }
        by_address
            .into_iter()
            .map(|(addr, (_, name))| (addr, name.to_owned()))
            .collect()
    }

    fn addresses(&self, name: &str, whose: Whose<'_>) -> Option<Vec<Ipv4Addr>> {
        let is_meant = |meaning: &&GroupName| match whose {
            Whose::Group(group) => *meaning.group == *group,
            Whose::Anybody => true,
        };
        let meanings = self.group_names.get(name).into_iter().flatten();
        let mut meant = meanings.filter(is_meant).peekable();
        match whose {
            _ if meant.peek().is_some() => Some(union(meant)),
            Whose::Group(_) => None,
            Whose::Anybody => self.names.get(name).cloned(),
        }
    }

    /// Strips the network's name from the end of `name`.
    fn without_network<'a>(&self, name: &'a str) -> Option<&'a str> {
        let length = name.len().checked_sub(self.settings.name.len())?;
        let (name, network) = name.split_at_checked(length)?;
        if !network.eq_ignore_ascii_case(&self.settings.name) {
            return None;
        }
        name.strip_suffix('.')
    }

    /// Returns a container's IPv6 address in the network's explicit subnet. Derived addresses only serve published
    /// ports, and are never returned.
    fn v6(&self, addr: Ipv4Addr) -> Option<Ipv6Addr> {
        self.settings.subnet6.as_ref()?.of(addr)
    }

    /// Like [`Zone::name`], for an IPv6 address.
    pub(super) fn name6(&self, addr: Ipv6Addr) -> Option<&str> {
        let own = self.settings.subnet6.as_ref()?;
        match own.v4_of(addr) {
            Some(v4) => self.name(v4),
            None => own.subnet.contains(addr).then_some(""),
        }
    }

    /// Returns the name of an address in this network. The name is empty if the address has none.
    pub(super) fn name(&self, addr: Ipv4Addr) -> Option<&str> {
        let own_names = self.by_address.get_or_init(|| self.own_names());
        let name = own_names.get(&addr).map(String::as_str);
        name.or_else(|| self.settings.subnet.contains(addr).then_some(""))
    }
}

fn union<'a>(meanings: impl Iterator<Item = &'a GroupName>) -> Vec<Ipv4Addr> {
    let mut addrs: Vec<Ipv4Addr> = meanings
        .flat_map(|meaning| &meaning.addrs)
        .copied()
        .collect();
    addrs.sort_unstable();
    addrs.dedup();
    addrs
}

/// Ranks the names for a reverse lookup: unique names first, then names other than the container's short ID, then
/// longer names.
type Rank<'a> = (bool, bool, usize, std::cmp::Reverse<&'a str>);

fn rank<'a>(name: &'a str, addrs: &[Ipv4Addr]) -> Rank<'a> {
    let is_id = name.len() == 12 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    (
        addrs.len() == 1,
        !is_id,
        name.len(),
        std::cmp::Reverse(name),
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Groups, names and addresses of one network.
    type Names = Vec<(u8, u8, Vec<u8>)>;

    fn addr(n: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 1, n)
    }

    fn group(n: u8) -> Arc<str> {
        format!("group{n}").into()
    }

    fn name(n: u8) -> String {
        format!("name{n}")
    }

    fn zone(id: &str, names: &Names) -> Arc<Zone> {
        let mut group_names: BTreeMap<String, Vec<GroupName>> = BTreeMap::new();
        for (of, called, addrs) in names {
            let meaning = GroupName {
                group: group(*of),
                addrs: addrs.iter().copied().map(addr).collect(),
            };
            group_names.entry(name(*called)).or_default().push(meaning);
        }
        let names = [("name0".to_owned(), vec![addr(99)])].into();
        Arc::new(Zone {
            group_names,
            ..Zone::for_test(id, names)
        })
    }

    fn client(of: u8) -> Client {
        Client {
            group: group(of),
            ..Client::default()
        }
    }

    #[test]
    fn dns_prefers_services_in_the_same_stack_as_the_client() {
        let shared = zone("shared", &vec![(2, 1, vec![20]), (3, 1, vec![30])]);
        let own = zone("own", &vec![(1, 1, vec![10])]);
        let zones = [shared, own];
        let means = |of, name: &str| Some(meaning(&client(of), &zones, name)?.addrs);
        assert_eq!(means(1, "name1"), Some(vec![addr(10)]));
        assert_eq!(means(2, "name1"), Some(vec![addr(20)]));
        assert_eq!(means(2, "name1.shared"), Some(vec![addr(20)]));
        // If the client's group lacks the name, the first network answers.
        assert_eq!(means(4, "name1"), Some(vec![addr(20), addr(30)]));
        assert_eq!(means(1, "name1.shared"), Some(vec![addr(20), addr(30)]));
        assert_eq!(means(1, "name0"), Some(vec![addr(99)]));
        assert_eq!(means(1, "name2"), None);
    }

    #[test]
    fn an_empty_service_never_resolves_to_addresses_of_another_stack() {
        let zones = [
            zone("shared", &vec![(2, 1, vec![20])]),
            zone("own", &vec![(1, 1, vec![])]),
        ];
        let means = meaning(&client(1), &zones, "name1");
        assert_eq!(means.map(|means| means.addrs), Some(vec![]));
    }

    #[test]
    fn a_reverse_lookup_prefers_a_name_with_only_one_address() {
        let zone = zone(
            "a",
            &vec![(1, 1, vec![10]), (2, 1, vec![20]), (1, 2, vec![10])],
        );
        assert_eq!(zone.name(addr(10)), Some("name2"));
    }

    fn names() -> impl Strategy<Value = Names> {
        let addrs = proptest::collection::vec(2_u8..9, 0..3);
        proptest::collection::vec((0_u8..3, 1_u8..3, addrs), 0..6)
    }

    fn map() -> impl Strategy<Value = BTreeMap<String, u8>> {
        proptest::collection::btree_map((0_u8..8).prop_map(name), 0_u8..2, 0..8)
    }

    proptest! {
        #[test]
        fn the_diff_of_two_dns_zones_contains_exactly_the_changed_names(old in map(), new in map()) {
            let found = changes(Some(&old), &new);
            prop_assert!(found.iter().all(|(name, value)| old.get(name) != value.as_ref()));
            let mut changed = old;
            apply(&mut changed, found);
            prop_assert_eq!(changed, new);
        }

        #[test]
        fn a_stack_cannot_shadow_the_dns_names_of_another_stack(
            before in proptest::collection::vec(names(), 1..4),
            others in proptest::collection::vec(names(), 4),
            reversed: bool,
        ) {
            let zones = |all: &[Names]| -> Vec<Arc<Zone>> {
                all.iter().map(|names| zone("a", names)).collect()
            };
            let mut after = before.clone();
            for (names, more) in after.iter_mut().zip(others) {
                names.extend(more.into_iter().filter(|(of, ..)| *of != 1));
                if reversed {
                    names.reverse();
                }
            }
            for called in 1..3 {
                let is_own = |(of, name, _): &(u8, u8, Vec<u8>)| (*of, *name) == (1, called);
                if before.iter().flatten().any(is_own) {
                    let means = |all: &[Names]| {
                        Some(meaning(&client(1), &zones(all), &name(called))?.addrs)
                    };
                    prop_assert_eq!(means(&before), means(&after));
                }
            }
        }
    }
}
