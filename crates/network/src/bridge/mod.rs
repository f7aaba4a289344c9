//! Bridge networks as Linux bridges in the host's namespace.
//!
//! ```text
//!      container                  host's namespace
//!   ┌───────────────┐      ┌───────────────────────────────────────────┐
//!   │ eth0 ─────────┼──────┤ vethsac110002 ─┬─ docker0   table shoal-X │ eth0
//!   │ 172.17.0.2/16 │      │ vethsac110003 ─┘  172.17.0.1/16           │
//!   └───────────────┘      └───────────────────────────────────────────┘
//! ```
//!
//! A bridge belongs to this instance if it is in the instance's interface group, which is set at creation. Its alias names
//! the network. No other bridge is ever changed, whatever its name.

pub(crate) mod plan;
pub(crate) mod port;

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use nix::errno::Errno;

use self::plan::Segment;
use crate::{
    error::ApplyError,
    model::NetworkState,
    mtu::Mtu,
    netlink::{
        Batch, KernelError, Plan, Routing, Socket,
        link::{Link, mac_of},
    },
    sys,
    tables::bridge::BridgeRules,
};

/// Whether `br_netfilter` passes bridged packets through the host's IP firewall. It is missing without that module.
const BRIDGE_NETFILTER: &str = "bridge/bridge-nf-call-iptables";

/// Network states by ID.
pub(crate) type States = BTreeMap<String, Arc<NetworkState>>;

/// The inputs that determine the bridges' configuration, other than the networks' states.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) mtu: &'a Mtu,
    /// Returns the addresses of a network's attached containers.
    pub(crate) containers: &'a dyn Fn(&str) -> Vec<Ipv4Addr>,
}

/// This instance's bridges.
#[derive(Debug)]
pub(crate) struct Bridges {
    group: u32,
    /// The bridges that containers can attach to, by network ID.
    segments: BTreeMap<String, Segment>,
    /// The IDs and names of the bridges that the last apply had to leave unchanged.
    kept: BTreeMap<String, String>,
    /// Whether `segments` is known to match the kernel.
    is_known: bool,
}

impl Bridges {
    pub(crate) fn new(group: u32) -> Self {
        Self {
            group,
            segments: BTreeMap::new(),
            kept: BTreeMap::new(),
            is_known: false,
        }
    }

    /// Discards the cached state, so that the next apply compares everything.
    pub(crate) fn forget(&mut self) {
        self.is_known = false;
    }

    pub(crate) fn get(&self, id: &str) -> Option<&Segment> {
        self.segments.get(id)
    }

    pub(crate) fn states(&self) -> impl Iterator<Item = &Arc<NetworkState>> {
        self.segments.values().map(|segment| &segment.state)
    }

    /// Returns whether the network already has a bridge that satisfies `state`.
    pub(crate) fn is_current(&self, state: &NetworkState) -> bool {
        let segment = self.segments.get(&state.id);
        segment.is_some_and(|segment| plan::same_base(&segment.state, state))
    }

    /// Returns whether a bridge was kept for a network whose state is not known yet.
    pub(crate) fn is_any_unseen(&self) -> bool {
        self.kept.keys().any(|id| self.get(id).is_none())
    }

    /// Returns the firewall settings of all bridges.
    pub(crate) fn rules(&self) -> Vec<BridgeRules> {
        let unseen = self.kept.iter().filter(|(id, _)| self.get(id).is_none());
        let unseen = unseen.map(|(_, name)| BridgeRules {
            name: name.clone(),
            settings: None,
        });
        let known = self.segments.values().map(Segment::rules);
        known.chain(unseen).collect()
    }

    /// Creates and repairs the bridges of `wanted`, and deletes all others unless `keep` selects their network.
    pub(crate) fn apply(
        &mut self,
        socket: &mut Socket,
        wanted: &States,
        keep: &dyn Fn(&str) -> bool,
        context: Context<'_>,
    ) -> Vec<ApplyError> {
        let mut ids = self.segments.keys().chain(self.kept.keys());
        let is_same = ids.all(|id| wanted.contains_key(id) || keep(id))
            && wanted.values().all(|state| self.is_current(state));
        let errors = if self.is_known && is_same {
            self.update_ports(socket, wanted)
        } else {
            let errors = self.reconcile(socket, wanted, keep, context);
            errors.unwrap_or_else(|source| vec![ApplyError::host("update the bridges")(source)])
        };
        self.is_known = errors.is_empty();
        errors
    }

    /// Applies changes that affect only the published ports.
    fn update_ports(&mut self, socket: &mut Socket, wanted: &States) -> Vec<ApplyError> {
        let mut errors = Vec::new();
        for (id, state) in wanted {
            let Some(segment) = self.segments.get_mut(id) else {
                continue;
            };
            let before = segment.hairpins();
            let last = std::mem::replace(&mut segment.state, state.clone());
            if last.published.is_empty() != state.published.is_empty() {
                let failed = ApplyError::network(id, "configure the bridge");
                errors.extend(port::set_sysctls(&segment.sysctls()).err().map(failed));
            }
            for addr in before.symmetric_difference(&segment.hairpins()) {
                let failed = ApplyError::network(id, "configure a container's bridge port");
                errors.extend(port::update(socket, segment, *addr).err().map(failed));
            }
        }
        errors
    }

    fn reconcile(
        &mut self,
        socket: &mut Socket,
        wanted: &States,
        keep: &dyn Fn(&str) -> bool,
        context: Context<'_>,
    ) -> Result<Vec<ApplyError>, KernelError> {
        let layout = plan::layout(self.group, wanted, keep, &socket.links()?);
        for (index, _) in layout.delete {
            socket.delete_link(index)?;
        }
        self.kept = layout.kept;
        self.segments.retain(|id, _| {
            self.kept.contains_key(id)
                || (wanted.contains_key(id) && !layout.create.contains_key(id))
        });
        let mut errors = Vec::new();
        for (id, name) in &layout.create {
            let created = create(socket, self.group, name, &wanted[id]);
            let failed = ApplyError::network(id, "create the bridge");
            errors.extend(created.err().map(failed));
        }
        if wanted.is_empty() {
            return Ok(errors);
        }
        let routing = socket.routing()?;
        for (id, state) in wanted {
            let Some((segment, link)) = self.find(state, &routing) else {
                continue;
            };
            let plan = plan_segment(&segment, link, &routing, context);
            let configured = port::set_sysctls(&segment.sysctls())
                .and_then(|()| socket.apply_ignoring(plan.batch, &[Errno::ENODEV]))
                // The kernel resets the IPv6 settings when the MTU rises to 1280.
                .and_then(|()| port::set_sysctls(&segment.sysctls()));
            let failed = ApplyError::network(id, "configure the bridge");
            errors.extend(configured.err().map(failed));
            self.segments.insert(id.clone(), segment);
        }
        Ok(errors)
    }

    fn find<'a>(
        &self,
        state: &Arc<NetworkState>,
        routing: &'a Routing,
    ) -> Option<(Segment, &'a Link)> {
        let link = plan::bridge_of(self.group, state, &routing.links)?;
        let segment = Segment {
            state: state.clone(),
            index: link.index,
            name: link.name.clone(),
            has_netfilter: sys::sysctl(BRIDGE_NETFILTER).is_ok_and(|is| is == "1"),
        };
        Some((segment, link))
    }

    /// Describes how the kernel differs from the last apply. Each item has the ID of its network, if there is one.
    pub(crate) fn differences(
        &mut self,
        socket: &mut Socket,
        context: Context<'_>,
    ) -> Result<Vec<(Option<String>, String)>, KernelError> {
        let routing = socket.routing()?;
        let wanted = self.states().map(|state| (state.id.clone(), state.clone()));
        let wanted: States = wanted.collect();
        let keep = |id: &str| self.kept.contains_key(id);
        let layout = plan::layout(self.group, &wanted, &keep, &routing.links);
        let strays = layout.delete.iter();
        let strays = strays.map(|(_, name)| (None, format!("bridge {name} should not be there")));
        let mut found: Vec<_> = strays.collect();
        for (id, state) in &wanted {
            let mut report = |what: String| found.push((Some(id.clone()), what));
            let Some((segment, link)) = self.find(state, &routing) else {
                report("its bridge is missing".to_owned());
                continue;
            };
            if self.get(id) != Some(&segment) {
                report("its bridge was renamed, or br_netfilter was switched".to_owned());
            }
            let plan = plan_segment(&segment, link, &routing, context);
            plan.found.into_iter().for_each(&mut report);
            for (name, wanted) in segment.sysctls() {
                if sys::sysctl(&name).is_ok_and(|is| is != wanted) {
                    report(format!("sysctl net/{name} is not {wanted}"));
                }
            }
        }
        self.is_known &= found.is_empty();
        Ok(found)
    }

    /// Describes the bridges that do not have the requested name.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.segments.values().filter_map(|segment| {
            let Segment { state, name, .. } = segment;
            let requested = state.bridge()?.name.as_ref().filter(|other| *other != name)?;
            Some(format!(
                "the bridge of network {} is named {name}, because the name {requested:?} was taken or is invalid",
                state.name
            ))
        })
    }
}

/// Returns the names of the bridges of all Shoal daemons in the calling thread's namespace.
pub fn bridge_names() -> Vec<String> {
    let links = Socket::route()
        .ok()
        .and_then(|mut socket| socket.links().ok());
    let is_of_shoal = |link: &Link| {
        link.is_bridge && link.group != 0 && matches!(link.mac, Some([0x02, 0x42, ..]))
    };
    let bridges = links.into_iter().flatten().filter(is_of_shoal);
    bridges.map(|link| link.name).collect()
}

/// Deletes all bridges in the interface group. Their ports are deleted with the containers' namespaces.
pub(crate) fn remove_all(socket: &mut Socket, group: u32) -> Result<(), KernelError> {
    let layout = plan::layout(group, &States::new(), &|_| false, &socket.links()?);
    let mut bridges = layout.delete.into_iter();
    bridges.try_for_each(|(index, _)| socket.delete_link(index))
}

fn plan_segment(segment: &Segment, link: &Link, routing: &Routing, context: Context<'_>) -> Plan {
    let mut plan = segment.plan(link, context.mtu.of(&segment.state), routing);
    let links = routing.links.iter().map(|link| (link.name.as_str(), link));
    let links: BTreeMap<_, _> = links.collect();
    for addr in (context.containers)(&segment.state.id) {
        match links.get(port::name(addr).as_str()) {
            Some(link) => segment.plan_port(addr, link, &mut plan),
            None => plan
                .found
                .push(format!("container {addr} has no interface")),
        }
    }
    plan
}

/// Creates a bridge. If the daemon is killed before the alias is set, the next one deletes the bridge.
fn create(
    socket: &mut Socket,
    group: u32,
    name: &str,
    state: &NetworkState,
) -> Result<(), KernelError> {
    let mut batch = Batch::default();
    batch.add_bridge((name, mac_of(state.gateway)), group);
    socket.apply(batch)?;
    let mut batch = Batch::default();
    batch.set_alias(socket.existing_link(name)?.index, &plan::alias(state));
    socket.apply(batch)
}
