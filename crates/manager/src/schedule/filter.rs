//! Filters the nodes that may run a task, and explains why no node is suitable, with Swarm's messages.

use shoal_types::{
    NetworkId, ServiceId, TaskStatus, Version,
    object::{Node, NodeResources, Task},
    spec::{GenericResource, Platform, Protocol, Resources, names_driver},
};

use super::{
    Constraint,
    hardware::{cdi_devices, has_device, platform_names, runs_image},
    index::{NodeIndex, NodeInfo, host_ports, takes_new_tasks},
};

/// A task's requirements for its node. They are the same for all tasks of one service and spec.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) service: ServiceId,
    pub(crate) spec_version: Version,
    pub(crate) reservations: Resources,
    /// `None` when they cannot be parsed: then no node matches.
    constraints: Option<Vec<Constraint>>,
    /// The constraints in their original text.
    expressions: Vec<String>,
    platforms: Vec<Platform>,
    /// CDI names.
    devices: Vec<String>,
    ports: Vec<(Protocol, u16)>,
    networks: Vec<NetworkId>,
    /// The kind and the name of each plugin.
    plugins: Vec<(&'static str, String)>,
    /// 0: no limit.
    max_replicas: u64,
    pub(crate) spread: Vec<String>,
}

/// The filters, in the order in which they are applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Filter {
    Ready,
    Resources,
    Plugin,
    Constraints,
    Platform,
    Devices,
    HostPorts,
    MaxReplicas,
    Encryption,
    Room,
}

const FILTERS: [Filter; 10] = [
    Filter::Ready,
    Filter::Resources,
    Filter::Plugin,
    Filter::Constraints,
    Filter::Platform,
    Filter::Devices,
    Filter::HostPorts,
    Filter::MaxReplicas,
    Filter::Encryption,
    Filter::Room,
];

impl Request {
    pub(crate) fn of(task: &Task) -> Self {
        let placement = &task.spec.placement;
        let mounts = task.spec.container.mounts.iter();
        let plugins = mounts.filter_map(|mount| Some(("Volume", mount.kind.plugin()?)));
        let logs =
            (task.spec.log_driver.iter()).filter_map(|driver| Some(("Log", driver.plugin()?)));
        Self {
            service: task.service,
            spec_version: task.spec_version,
            reservations: task.spec.reservations.clone(),
            constraints: Constraint::parse_all(&placement.constraints).ok(),
            expressions: placement.constraints.clone(),
            platforms: placement.platforms.clone(),
            devices: cdi_devices(&task.spec).map(str::to_owned).collect(),
            ports: host_ports(&task.endpoint.ports),
            networks: task.attachments.iter().map(|a| a.network).collect(),
            plugins: plugins
                .chain(logs)
                .map(|(kind, name)| (kind, name.to_owned()))
                .collect(),
            max_replicas: placement.max_replicas_per_node,
            spread: placement.spread.clone(),
        }
    }

    /// Returns the first filter that rejects the node.
    pub(crate) fn rejected_by(&self, index: &NodeIndex, info: &NodeInfo) -> Option<Filter> {
        FILTERS
            .into_iter()
            .find(|filter| !self.passes(*filter, index, info))
    }

    /// Returns whether the node passes all filters, and is not sick.
    pub(crate) fn fits_healthy(&self, index: &NodeIndex, info: &NodeInfo) -> bool {
        !index.sick_nodes().contains(&info.node.id) && self.rejected_by(index, info).is_none()
    }

    /// Returns whether `node` meets the requirements that do not depend on its load.
    pub(crate) fn suits(&self, node: &Node) -> bool {
        self.meets_constraints(node) && self.has_platform(node) && self.has_devices(node)
    }

    fn meets_constraints(&self, node: &Node) -> bool {
        let constraints = self.constraints.as_ref();
        constraints.is_some_and(|all| all.iter().all(|c| c.matches(node)))
    }

    fn has_platform(&self, node: &Node) -> bool {
        runs_image(node, &self.platforms)
    }

    fn has_devices(&self, node: &Node) -> bool {
        self.devices.iter().all(|name| has_device(node, name))
    }

    fn passes(&self, filter: Filter, index: &NodeIndex, info: &NodeInfo) -> bool {
        let node = &info.node;
        match filter {
            Filter::Ready => takes_new_tasks(node),
            Filter::Resources => {
                self.reservations.nano_cpus <= info.free_nano_cpus()
                    && self.reservations.memory_bytes <= info.free_memory()
                    && info.claim_generic(&self.reservations.generic).is_some()
            }
            Filter::Plugin => self
                .plugins
                .iter()
                .all(|(kind, name)| has_plugin(node, kind, name)),
            Filter::Constraints => self.meets_constraints(node),
            Filter::Platform => self.has_platform(node),
            Filter::Devices => self.has_devices(node),
            Filter::HostPorts => !self.ports.iter().any(|port| info.uses_port(*port)),
            Filter::MaxReplicas => {
                self.max_replicas == 0
                    || index.replicas_on(self.service, node.id) < self.max_replicas
            }
            Filter::Encryption => !self.networks.iter().any(|id| index.is_cut_off(*id, info)),
            Filter::Room => index.has_room(self.service, info),
        }
    }
}

fn has_plugin(node: &Node, wanted: &str, requested: &str) -> bool {
    let mut plugins = node.description.plugins.iter();
    plugins.any(|(kind, name)| kind == wanted && names_driver(requested, name))
}

/// Explains why no node may run the task, as in `insufficient resources on 1 node; …`. The filter
/// that rejects the most nodes comes first. Empty if there are no nodes.
pub(crate) fn explain<'a>(
    request: &Request,
    index: &NodeIndex,
    nodes: impl Iterator<Item = &'a NodeInfo>,
) -> String {
    let mut counts = [0usize; FILTERS.len()];
    for info in nodes {
        if let Some(filter) = request.rejected_by(index, info) {
            counts[filter as usize] += 1;
        }
    }
    let mut reasons: Vec<(Filter, usize)> = FILTERS.into_iter().zip(counts).collect();
    reasons.retain(|(_, count)| *count > 0);
    reasons.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let sentences: Vec<String> = reasons
        .into_iter()
        .map(|(filter, n)| filter.explain(n))
        .collect();
    sentences.join("; ")
}

/// Returns the requirements that no node meets: constraints, resources beyond the largest node's,
/// and the names of resources that other tasks have used up. The remaining amounts are omitted,
/// because they change with every task.
pub(crate) fn unmet<'a>(
    request: &Request,
    nodes: impl Iterator<Item = &'a NodeInfo> + Clone,
) -> Vec<String> {
    let mut unmet = Vec::new();
    let constraints = request.constraints.iter().flatten();
    for (constraint, text) in constraints.zip(&request.expressions) {
        if !nodes.clone().any(|info| constraint.matches(&info.node)) {
            unmet.push(text.clone());
        }
    }
    if !nodes.clone().any(|info| request.has_platform(&info.node)) {
        unmet.push(format!(
            "the platform {}",
            platform_names(&request.platforms)
        ));
    }
    for name in &request.devices {
        if !nodes.clone().any(|info| has_device(&info.node, name)) {
            unmet.push(format!("the CDI device {name}"));
        }
    }
    for (kind, name) in &request.plugins {
        if !nodes.clone().any(|info| has_plugin(&info.node, kind, name)) {
            unmet.push(format!("the {} plugin {name}", kind.to_lowercase()));
        }
    }
    let most = |of: fn(&NodeResources) -> u64| {
        let all = nodes
            .clone()
            .map(|info| of(&info.node.description.resources));
        all.max().unwrap_or_default()
    };
    let asked = &request.reservations;
    let (memory, largest) = (asked.memory_bytes, most(|has| has.memory_bytes));
    if memory > largest {
        let mib = |bytes: u64| bytes >> 20;
        unmet.push(format!(
            "{} MiB of memory (at most {})",
            mib(memory),
            mib(largest)
        ));
    }
    let is_left = |want: u64, left: fn(&NodeInfo) -> u64| {
        want == 0 || nodes.clone().any(|info| want <= left(info))
    };

    if memory <= largest && !is_left(memory, NodeInfo::free_memory) {
        unmet.push("enough memory left".to_owned());
    }
    let (cpus, largest) = (asked.nano_cpus, most(|has| has.nano_cpus));

    if cpus <= largest && !is_left(cpus, NodeInfo::free_nano_cpus) {
        unmet.push("enough CPUs left".to_owned());
    }
    for resource in &asked.generic {
        let wanted = std::slice::from_ref(resource);
        if !nodes
            .clone()
            .any(|info| info.claim_generic(wanted).is_some())
        {
            unmet.push(match resource {
                GenericResource::Discrete { kind, count } => format!("{count} {kind} left"),
                GenericResource::Named { kind, value } => format!("{kind}={value} left"),
            });
        }
    }
    let is_taken = |port: &&(Protocol, u16)| nodes.clone().any(|info| info.uses_port(**port));
    let has_all = |info: &NodeInfo| !request.ports.iter().any(|port| info.uses_port(*port));
    if !nodes.clone().any(has_all) {
        let taken = request.ports.iter().filter(is_taken);
        let taken: Vec<String> = taken.map(|(kind, port)| format!("{port}/{kind}")).collect();
        unmet.push(format!("port {} free", taken.join(" and ")));
    }
    if cpus > largest {
        let whole =
            |nanos: u64| format!("{}.{:02}", nanos / 1_000_000_000, nanos / 10_000_000 % 100);
        unmet.push(format!("{} CPUs (at most {})", whole(cpus), whole(largest)));
    }
    unmet
}

impl Filter {
    fn explain(self, count: usize) -> String {
        let nodes = match count {
            1 => "1 node".to_owned(),
            n => format!("{n} nodes"),
        };
        match self {
            Self::Ready => format!("{nodes} not available for new tasks"),
            Self::Resources => format!("insufficient resources on {nodes}"),
            Self::Plugin => format!("missing plugin on {nodes}"),
            Self::Constraints => format!("scheduling constraints not satisfied on {nodes}"),
            Self::Platform => format!("unsupported platform on {nodes}"),
            Self::Devices => format!("missing device on {nodes}"),
            Self::HostPorts => format!("host-mode port already in use on {nodes}"),
            Self::MaxReplicas => "max replicas per node limit exceed".to_owned(),
            Self::Encryption => {
                format!("encrypted networks need WireGuard, which is missing on {nodes}")
            }
            Self::Room => format!("{} on {nodes}", TaskStatus::NO_ROOM),
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::object::Node;

    use super::*;
    use crate::testing;

    fn matches(node: &Node, text: &str) -> bool {
        Constraint::parse(text).expect("a constraint").matches(node)
    }

    #[test]
    fn a_volume_plugin_matches_with_or_without_the_default_tag() {
        let mut node = testing::node(1);
        let plugins = [
            ("Volume", "rclone:latest"),
            ("Volume", "ceph:v2"),
            ("Log", "sshfs"),
        ];
        node.description.plugins = plugins
            .map(|(kind, name)| (kind.into(), name.into()))
            .into();
        for name in ["rclone", "rclone:latest", "ceph:v2"] {
            assert!(has_plugin(&node, "Volume", name), "{name}");
        }
        for name in ["rc", "rclone:v2", "ceph", "sshfs"] {
            assert!(!has_plugin(&node, "Volume", name), "{name}");
        }
    }

    #[test]
    fn every_key_of_dockers_grammar_is_known() {
        let mut node = testing::node(1);
        node.description.hostname = "Web-1".to_owned();
        node.spec.labels.insert("Zone".to_owned(), "EU".to_owned());
        node.description
            .engine_labels
            .insert("disk".to_owned(), "ssd".to_owned());
        node.status.addr = "10.1.2.3".to_owned();
        for text in [
            "node.hostname==web-1",
            "node.hostname == WEB-1",
            "node.role==manager",
            "NODE.ROLE != worker",
            "node.labels.Zone == eu",
            "node.labels.zone != eu",
            "engine.labels.disk==ssd",
            "node.platform.os == linux",
            "node.platform.arch == x86_64",
            "node.ip == 10.1.2.3",
            "node.ip == 10.1.0.0/16",
            "node.ip != 10.2.0.0/16",
            "node.ip == 0.0.0.0/0",
        ] {
            assert!(matches(&node, text), "{text}");
        }
        let id = format!("node.id=={}", node.id);
        assert!(matches(&node, &id));
        for text in [
            "node.hostname==web",
            "node.labels.Zone != EU",
            "node.ip == 10.2.0.0/16",
            "node.ip == here",
            "node.color == red",
            "node.color != red",
        ] {
            assert!(!matches(&node, text), "{text}");
        }
    }

    #[test]
    fn a_node_needs_every_cdi_device_of_a_task() {
        let (mut task, mut node) = (testing::task(1, 1), testing::node(1));
        let options = &mut task.spec.extensions.options;
        options
            .set("devices", "/dev/fuse,a.com/gpu=0,a.com/gpu=1")
            .unwrap();

        for (added, expected) in [("a.com/gpu=0", false), ("a.com/gpu=1", true)] {
            node.description
                .extensions
                .cdi_devices
                .insert(added.to_owned());
            assert_eq!(Request::of(&task).suits(&node), expected);
        }
    }
}
