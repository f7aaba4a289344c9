//! A task's own view of its networks: its interfaces, and the names that only it resolves.

use std::{collections::BTreeMap, net::Ipv4Addr};

use shoal_engine::datapath::{Endpoint, EndpointOptions};
use shoal_types::{
    object::{NetworkAttachment, Task, TaskSlot},
    spec::{EndpointMode, PublishMode},
    wire::Assignments,
};

use super::names::{replica_prefix, stack};

fn publishes(task: &Task, mode: PublishMode) -> bool {
    task.endpoint.ports.iter().any(|port| port.mode == mode)
}

/// Returns whether `attachment` is to the ingress network, and the task also has another network.
pub(super) fn is_only_for_ports(task: &Task, attachment: &NetworkAttachment) -> bool {
    let named = &task.spec.networks;
    !named.is_empty() && named.iter().all(|own| own.network != attachment.network)
}

/// Returns the task's endpoints in swarm networks. A task on the host network has none.
pub(crate) fn endpoints(task: &Task) -> Vec<Endpoint> {
    if task.spec.host_network {
        return Vec::new();
    }

    let extensions = &task.spec.extensions;
    // The replies of host-mode ports need the first network's own default route.
    let has_fallback = task.extensions.compose
        && task.attachments.iter().any(|a| is_only_for_ports(task, a))
        && !publishes(task, PublishMode::Host);
    let has_private_ports = !extensions.options.port_addresses.is_empty();

    let endpoint = |(number, attachment): (u32, &NetworkAttachment)| {
        let sysctls = extensions.interface_sysctls.get(&attachment.network);
        Endpoint {
            network: attachment.network.to_string(),
            addr: attachment.addr,
            number,
            mac: None,
            interface: None,
            options: EndpointOptions {
                link_local: Vec::new(),
                sysctls: sysctls.cloned().unwrap_or_default(),
                is_ingress_fallback: has_fallback && number == 0,
                drops_neighbours: has_private_ports && is_only_for_ports(task, attachment),
            },
        }
    };
    (0..).zip(&task.attachments).map(endpoint).collect()
}

/// Returns the names that take precedence for this task: its links, and its own aliases.
///
/// As in Compose, a task resolves its service's name to its own address. Its health check then
/// tests the task itself, and a server can bind to the name.
pub(crate) fn private_names(task: &Task, set: &Assignments) -> BTreeMap<String, Vec<Ipv4Addr>> {
    let mut names = BTreeMap::new();

    // With DNS round robin, replicas find each other by the service's name.
    if task.extensions.compose && task.endpoint.mode == EndpointMode::Vip {
        // The first network wins.
        for attachment in task.attachments.iter().rev() {
            let aliases = attachment.aliases.iter();
            names.extend(aliases.map(|alias| (alias.clone(), vec![attachment.addr])));

            // The first container's name is an alias of the service, but means only that replica.
            if let TaskSlot::Slot(slot) = task.slot
                && let Some(prefix) =
                    replica_prefix(stack(task), &task.service_name, &attachment.aliases)
            {
                names.remove(&format!("{prefix}1"));
                names.insert(format!("{prefix}{slot}"), vec![attachment.addr]);
            }
        }
    }

    for (alias, target) in &task.spec.extensions.options.links {
        let service = task.attachments.iter().find_map(|attachment| {
            let network = set
                .networks
                .iter()
                .find(|n| n.id == attachment.network && !n.ingress)?;
            let named = network.services.iter().filter(|s| s.name == *target);
            // A removed service of the same name may still be listed.
            named.max_by_key(|service| (service.virtual_ip.is_some(), service.backends.len()))
        });
        let addrs = service.map(|s| {
            s.virtual_ip
                .map_or_else(|| s.backends.clone(), |vip| vec![vip])
        });
        names.insert(alias.clone(), addrs.unwrap_or_default());
    }
    names
}
