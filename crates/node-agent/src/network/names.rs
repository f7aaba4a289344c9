//! The DNS names of each network, and the order in which a task resolves them.
//!
//! Stacks share networks, and each may have its own `app` and `db`. A name resolves to the service of the task's own stack
//! first, in any of their networks, even while that service has no running task. Tasks and services without a stack count as
//! one stack.
//!
//! A task's stack is in its service's labels. For other services it follows from the name and aliases: a service is named
//! `STACK_NAME`, and NAME is its last alias in every network.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use shoal_engine::datapath::GroupName;
use shoal_types::{
    object::Task,
    spec::stack_of,
    wire::{Assignments, NetworkAssignment, NetworkService},
};

use super::nodes::Serving;

/// The names of one network.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Names {
    /// Container names, which are unique.
    pub(super) plain: BTreeMap<String, Vec<Ipv4Addr>>,
    /// Service names and hostnames, by stack.
    pub(super) by_stack: BTreeMap<String, Vec<GroupName>>,
}

/// Service names and aliases, `tasks.` names, and names and hostnames of containers. The ingress network has none.
pub(super) fn names(network: &NetworkAssignment, serving: &Serving) -> Names {
    let mut names = Names::default();
    if network.ingress {
        return names;
    }
    let mut stacks: BTreeSet<Arc<str>> = BTreeSet::new();
    let mut stack_of_service: BTreeMap<&str, Arc<str>> = BTreeMap::new();
    for service in &network.services {
        let stack = stack_of_service_named(service);
        let group = stacks.get(stack).cloned().unwrap_or_else(|| stack.into());
        stacks.insert(group.clone());
        stack_of_service.insert(&service.name, group.clone());
        let backends = serving.among(&service.backends);
        for name in std::iter::once(&service.name).chain(&service.aliases) {
            let addrs = service
                .virtual_ip
                .map_or_else(|| backends.clone(), |vip| vec![vip]);
            names.add(name.clone(), &group, addrs);
            names.add(format!("tasks.{name}"), &group, backends.clone());
        }
    }
    let mut hosts: BTreeMap<(&str, Arc<str>), Vec<Ipv4Addr>> = BTreeMap::new();
    let mut replicas: BTreeMap<&str, Slots> = BTreeMap::new();
    for endpoint in &network.endpoints {
        // The leader removes the name of a task that it has given up.
        if endpoint.name.is_empty() || serving.gone.contains(&endpoint.addr) {
            continue;
        }
        // Programs advertise their hostname, which is the container's short id unless the service sets one.
        let id = endpoint.task.container();
        for name in [&endpoint.name, id.short()] {
            let addrs = names.plain.entry(name.to_owned()).or_default();
            addrs.push(endpoint.addr);
        }
        // `SERVICE.SLOT.TASK`
        let service = endpoint.name.rsplitn(3, '.').nth(2).unwrap_or_default();
        let group = stack_of_service.get(service).cloned().unwrap_or_default();
        for hostname in endpoint.hostname.split_whitespace() {
            let host = (hostname, group.clone());
            hosts.entry(host).or_default().push(endpoint.addr);
        }
        if let Some(Ok(slot)) = endpoint.name.rsplit('.').nth(1).map(str::parse::<u64>) {
            let slots = replicas.entry(service).or_default();
            slots.entry(slot).or_default().push(endpoint.addr);
        }
    }
    // If the hostname equals the service's name, the name still resolves to the VIP.
    for ((name, group), addrs) in hosts {
        let meanings = names.by_stack.get(name).map_or(&[][..], Vec::as_slice);
        if !meanings.iter().any(|meaning| meaning.group == group) {
            names.add(name.to_owned(), &group, addrs);
        }
    }

    for service in &network.services {
        if let Some(slots) = replicas.remove(service.name.as_str()) {
            names.add_replicas(service, &stack_of_service[service.name.as_str()], slots);
        }
    }
    names
}

/// The addresses of a service's tasks, by slot.
type Slots = BTreeMap<u64, Vec<Ipv4Addr>>;

/// Returns `PROJECT-SERVICE-` if the service has Compose's first container name as an alias.
pub(super) fn replica_prefix(stack: &str, service: &str, aliases: &[String]) -> Option<String> {
    let name = service.strip_prefix(stack)?.strip_prefix('_')?;
    let prefix = format!("{stack}-{name}-");
    aliases.contains(&format!("{prefix}1")).then_some(prefix)
}

impl Names {
    /// Adds Compose's container names. A single replica keeps the virtual IP for its name, because
    /// that address stays valid through updates.
    fn add_replicas(&mut self, service: &NetworkService, group: &Arc<str>, slots: Slots) {
        let prefix = replica_prefix(group, &service.name, &service.aliases);
        let Some(prefix) = prefix.filter(|_| slots.keys().any(|slot| *slot > 1)) else {
            return;
        };

        for (slot, mut addrs) in slots {
            // During an update, a slot also has a task that does not serve.
            if addrs.len() > 1 && addrs.iter().any(|addr| service.backends.contains(addr)) {
                addrs.retain(|addr| service.backends.contains(addr));
            }

            let meanings = self.by_stack.entry(format!("{prefix}{slot}")).or_default();
            match meanings.iter_mut().find(|meaning| meaning.group == *group) {
                Some(alias) if slot == 1 => alias.addrs = addrs,
                Some(_) => {}
                None => meanings.push(GroupName {
                    group: group.clone(),
                    addrs,
                }),
            }
        }
    }

    fn add(&mut self, name: String, group: &Arc<str>, addrs: Vec<Ipv4Addr>) {
        let group = group.clone();
        let meanings = self.by_stack.entry(name).or_default();
        meanings.push(GroupName { group, addrs });
    }
}

/// Returns the task's stack, or an empty string.
pub(crate) fn stack(task: &Task) -> &str {
    stack_of(&task.service_labels).unwrap_or_default()
}

fn stack_of_service_named(service: &NetworkService) -> &str {
    let before = |alias: &String| {
        let stack = service.name.strip_suffix(alias.as_str())?;
        stack.strip_suffix('_').filter(|stack| !stack.is_empty())
    };
    service
        .aliases
        .iter()
        .rev()
        .find_map(before)
        .unwrap_or_default()
}

/// Returns the task's networks in the search order for names outside its stack: the stack's networks first, then the others,
/// oldest first. The order does not change during the task's life.
pub(crate) fn search(task: &Task, set: &Assignments) -> Vec<String> {
    let stack = stack(task);
    let is_own = |network: &NetworkAssignment| {
        let rest = network.name.strip_prefix(stack);
        !stack.is_empty() && rest.is_some_and(|rest| rest.starts_with('_'))
    };
    let is_attached = |network: &&Arc<NetworkAssignment>| {
        let mut attachments = task.attachments.iter();
        attachments.any(|attachment| attachment.network == network.id)
    };
    let mut networks: Vec<_> = set.networks.iter().filter(is_attached).collect();
    // The lowest free number is given to each new network.
    networks.sort_by_key(|network| (!is_own(network), network.vni));
    networks
        .iter()
        .map(|network| network.id.to_string())
        .collect()
}

#[cfg(test)]
mod tests {
    use shoal_types::{
        NetworkId, NodeId, ServiceId, TaskId, object::NetworkAttachment, wire::NetworkEndpoint,
    };

    use super::*;

    fn addr(n: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 1, n)
    }

    /// With the virtual address `n`, and without tasks.
    fn service(n: u8, name: &str, aliases: &[&str]) -> NetworkService {
        NetworkService {
            id: ServiceId::from_random([n; 17]),
            name: name.to_owned(),
            aliases: aliases.iter().map(|&alias| alias.to_owned()).collect(),
            virtual_ip: Some(addr(n)),
            backends: Vec::new(),
            published: Vec::new(),
        }
    }

    fn network(n: u8, name: &str, services: Vec<NetworkService>) -> NetworkAssignment {
        NetworkAssignment {
            id: NetworkId::from_random([n; 17]),
            name: name.to_owned(),
            subnet: "10.0.1.0/24".parse().unwrap(),
            gateway: addr(1),
            vni: 4096 + u32::from(n),
            internal: false,
            ingress: false,
            mtu: None,
            encrypted: false,
            services,
            endpoints: Vec::new(),
        }
    }

    fn serving() -> Serving {
        Serving {
            gone: BTreeSet::new(),
            on_silent_nodes: BTreeSet::new(),
        }
    }

    fn meanings(names: &Names, name: &str) -> Vec<(String, Vec<Ipv4Addr>)> {
        let all = names.by_stack[name].iter();
        all.map(|meaning| (meaning.group.to_string(), meaning.addrs.clone()))
            .collect()
    }

    #[test]
    fn a_container_name_resolves_to_the_serving_task_of_its_slot() {
        let resolve = |aliases: &[&str], tasks: &[(u8, u8)]| {
            let mut web = service(10, "shop_web", aliases);
            web.backends = vec![addr(22)];
            let mut network = network(1, "shop_default", vec![web]);
            network
                .endpoints
                .extend(tasks.iter().map(|&(slot, n)| NetworkEndpoint {
                    addr: addr(n),
                    task: TaskId::from_random([n; 17]),
                    name: format!("shop_web.{slot}.t{n}"),
                    node: NodeId::from_random([1; 17]),
                    hostname: String::new(),
                }));
            names(&network, &serving())
        };
        let (aliases, tasks) = (["shop-web-1", "web"], [(1, 21), (2, 22), (2, 23)]);

        let several = resolve(&aliases, &tasks);
        assert_eq!(meanings(&several, "shop-web-1")[0].1, [addr(21)]);
        assert_eq!(meanings(&several, "shop-web-2")[0].1, [addr(22)]);

        let single = resolve(&aliases, &tasks[..1]);
        assert_eq!(meanings(&single, "shop-web-1")[0].1, [addr(10)]);
        assert!(
            !resolve(&["web"], &tasks)
                .by_stack
                .contains_key("shop-web-2")
        );
    }

    #[test]
    fn each_stack_has_its_own_service_of_a_name() {
        let mut edge = network(
            1,
            "edge",
            vec![
                service(10, "blog_app", &["front", "app"]),
                service(11, "shop_app", &["app"]),
                service(12, "shop_x_app", &["app"]),
                service(13, "app", &[]),
            ],
        );
        let host = NetworkEndpoint {
            addr: addr(20),
            task: TaskId::from_random([1; 17]),
            name: "shop_x_app.1.t".to_owned(),
            node: NodeId::from_random([1; 17]),
            hostname: "db".to_owned(),
        };
        // A host that is called as its service is found by the service's address.
        let same = NetworkEndpoint {
            addr: addr(21),
            name: "app.1.u".to_owned(),
            hostname: "app".to_owned(),
            ..host.clone()
        };
        edge.endpoints = vec![host, same];
        let names = names(&edge, &serving());
        let of = |stack: &str, n| (stack.to_owned(), vec![addr(n)]);
        let all = [of("blog", 10), of("shop", 11), of("shop_x", 12), of("", 13)];
        assert_eq!(meanings(&names, "app"), all);
        assert_eq!(meanings(&names, "front"), [of("blog", 10)]);
        assert_eq!(meanings(&names, "db"), [of("shop_x", 20)]);
        // Without tasks the name is still the stack's.
        assert_eq!(
            meanings(&names, "tasks.app")[1],
            ("shop".to_owned(), vec![])
        );
        assert_eq!(names.plain["app.1.u"], [addr(21)]);
    }

    #[test]
    fn names_of_others_are_looked_for_in_the_stacks_own_networks_first_and_then_by_age() {
        let mut task = crate::task::tests::task();
        let set = |names: [&str; 3]| Assignments {
            networks: (1..)
                .zip(names)
                .map(|(n, name)| Arc::new(network(n, name, Vec::new())))
                .collect(),
            ..Assignments::default()
        };
        let id = |n| NetworkId::from_random([n; 17]);
        let attachment = |n| NetworkAttachment {
            network: id(n),
            addr: addr(5),
            aliases: Vec::new(),
        };
        task.attachments = vec![attachment(3), attachment(2), attachment(1)];
        let order = |of: [u8; 3]| of.map(|n| id(n).to_string());
        assert_eq!(
            search(&task, &set(["b", "a", "shop_default"])),
            order([1, 2, 3])
        );
        let label = (shoal_types::spec::STACK_LABEL.to_owned(), "shop".to_owned());
        task.service_labels.extend([label]);
        assert_eq!(stack(&task), "shop");
        assert_eq!(
            search(&task, &set(["b", "a", "shop_default"])),
            order([3, 1, 2])
        );
        assert_eq!(
            search(&task, &set(["a", "b", "shopping"])),
            order([1, 2, 3])
        );
    }
}
