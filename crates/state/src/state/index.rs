//! Keeps the tables and their indexes consistent. Every change of the state passes through [`State::set`].

use shoal_types::{
    image::KEEP_LABEL,
    object::{AnyNamed, Kind, kind},
    spec::{PortConfig, PublishMode, stack_of},
};

use super::{AddressOwner, State, images::has_tracked_image, migrate, mounts, slots};
use crate::{ObjectChange, Table};

impl State {
    /// Applies `change` to the tables and all indexes.
    pub(super) fn set(&mut self, change: &ObjectChange) {
        self.totals.note(change);
        match change {
            ObjectChange::Cluster { after, .. } => self.cluster.clone_from(after),
            ObjectChange::Node { before, after } => {
                replace(&mut self.nodes, before, after, |n| n.id);
                reindex(&mut self.managers, before, after, |n| {
                    n.is_manager().then_some((n.id, ()))
                });
                reindex(&mut self.addresses, before, after, |n| {
                    let owner = AddressOwner::Node(n.id);
                    let given = n.containers.iter().flat_map(|attachment| &attachment.given);
                    let router = AddressOwner::Router(n.id);
                    let routed = n.extensions.router_addresses.iter();
                    let routed = routed.map(move |(network, addr)| ((*network, *addr), router));
                    given.map(move |at| (*at, owner)).chain(routed)
                });
            }
            ObjectChange::Network { before, after } => {
                replace(&mut self.networks, before, after, |n| n.id);
                reindex(&mut self.network_names, before, after, |n| {
                    [(n.spec.name.to_lowercase(), n.id)]
                });
            }
            ObjectChange::Named { before, after } => {
                replace(&mut self.named, before, after, |o| (o.kind(), o.id()));
                reindex(&mut self.named_ids, before, after, |o| {
                    (!o.is_replaced()).then(|| ((o.kind(), o.kind().name_key(o.name())), o.id()))
                });
                reindex(&mut self.stack_objects, before, after, |o| {
                    stack_of(o.labels()).map(|stack| ((o.kind(), stack.to_owned(), o.id()), ()))
                });
                reindex(&mut self.directories, before, after, |o| {
                    matches!(o, AnyNamed::Volume(volume) if volume.extensions.host_path.is_some())
                        .then(|| (o.id(), ()))
                });
                reindex(&mut self.image_lists, before, after, |o| {
                    let is_list = o.kind() == Kind::Config && o.labels().contains_key(KEEP_LABEL);
                    is_list.then(|| (o.id(), ()))
                });
                for object in before.iter().chain(after) {
                    self.index_project(object);
                }
            }
            ObjectChange::Service { before, after } => {
                replace(&mut self.services, before, after, |s| s.id);
                reindex(&mut self.service_names, before, after, |s| {
                    [(s.spec.name.to_lowercase(), s.id)]
                });
                reindex(&mut self.addresses, before, after, |s| {
                    let owner = AddressOwner::Service(s.id);
                    let vips = s.endpoint.iter().flat_map(|e| &e.virtual_ips);
                    vips.map(move |vip| ((vip.network, vip.addr), owner))
                });
                reindex(&mut self.ports, before, after, |s| {
                    let given = s.endpoint.iter().flat_map(|e| numbered(&e.ports));
                    given
                        .chain(numbered(s.ports()))
                        .filter(|port| port.mode == PublishMode::Ingress)
                        .map(|port| ((port.protocol, port.published), s.id))
                });
                reindex(&mut self.host_ports, before, after, |s| {
                    numbered(s.ports())
                        .filter(|port| port.mode == PublishMode::Host)
                        .map(|port| ((port.protocol, port.published, s.id), ()))
                });
                reindex(&mut self.routed, before, after, |s| {
                    (!s.routes().is_empty()).then_some((s.id, ()))
                });
                reindex(&mut self.route_hosts, before, after, |s| {
                    let routes = s.routes().iter().enumerate();
                    routes.map(|(position, route)| ((route.host.clone(), s.id, position), ()))
                });
                reindex(&mut self.stack_services, before, after, |s| {
                    stack_of(&s.spec.labels).map(|stack| ((stack.to_owned(), s.id), ()))
                });
                reindex(&mut self.network_services, before, after, |s| {
                    let named = s.spec.task.networks.iter();
                    named.map(|attachment| ((attachment.network, s.id), ()))
                });
                reindex(&mut self.address_binders, before, after, |s| {
                    let addresses = &s.spec.task.extensions.options.port_addresses;
                    (!addresses.is_empty()).then_some((s.id, ()))
                });
                reindex(&mut self.image_trackers, before, after, |s| {
                    has_tracked_image(s).then_some((s.id, ()))
                });
                reindex(&mut self.volume_services, before, after, |s| {
                    mounts::service_keys(s).map(|key| ((key, s.id), ()))
                });
                reindex(&mut self.labelled, before, after, |s| {
                    migrate::is_labelled(s).then_some((s.id, ()))
                });
                self.count_image_uses(before.as_deref(), after.as_deref());
            }
            ObjectChange::Task { before, after } => {
                replace(&mut self.tasks, before, after, |t| (t.service, t.id));
                reindex(&mut self.task_services, before, after, |t| {
                    [(t.id, t.service)]
                });
                reindex(&mut self.slot_tasks, before, after, |t| {
                    [((slots::key(t.service, &t.slot), t.id), ())]
                });
                reindex(&mut self.volume_tasks, before, after, |t| {
                    mounts::task_keys(t).map(|key| ((key, t.id), t.service))
                });
                reindex(&mut self.node_tasks, before, after, |t| {
                    t.node.map(|node| ((node, t.id), t.service))
                });
                reindex(&mut self.addresses, before, after, |t| {
                    let owner = AddressOwner::Task(t.id);
                    let held = (!t.status.state.is_terminal()).then_some(&t.attachments);
                    held.into_iter()
                        .flatten()
                        .map(move |a| ((a.network, a.addr), owner))
                });
            }
        }
    }

    /// Updates the project that `object` is, or that it is an earlier record of.
    fn index_project(&mut self, object: &AnyNamed) {
        let name = match object {
            AnyNamed::Project(project) => Some(project.name.as_str()),
            other => migrate::project_name(other),
        };
        let Some(name) = name.map(str::to_owned) else {
            return;
        };

        let records = migrate::records(self, &name);
        let stored = self.get_by_name::<kind::Project>(&name).cloned();
        match stored.or_else(|| migrate::project(&name, &records)) {
            Some(project) => drop(self.projects.insert(name.clone(), project)),
            None => drop(self.projects.remove(&name)),
        }
        if records.is_empty() {
            self.earlier_records.remove(&name);
        } else {
            self.earlier_records.insert(name, ());
        }
    }
}

/// Returns the ports whose published number is set.
fn numbered(ports: &[PortConfig]) -> impl Iterator<Item = &PortConfig> {
    ports.iter().filter(|port| port.published != 0)
}

fn replace<K: Ord + Clone, V: Clone>(
    table: &mut Table<K, V>,
    before: &Option<V>,
    after: &Option<V>,
    key: impl Fn(&V) -> K,
) {
    match (before, after) {
        (_, Some(after)) => {
            table.insert(key(after), after.clone());
        }
        (Some(before), None) => {
            table.remove(&key(before));
        }
        (None, None) => {}
    }
}

/// Removes the index rows that only `before` has, and inserts those that only `after` has.
fn reindex<'a, K: Ord + Clone, V: Clone, T, R: IntoIterator<Item = (K, V)>>(
    index: &mut Table<K, V>,
    before: &'a Option<T>,
    after: &'a Option<T>,
    rows: impl Fn(&'a T) -> R,
) {
    let old = || before.iter().flat_map(&rows);
    let new = || after.iter().flat_map(&rows);
    if old().map(|(key, _)| key).eq(new().map(|(key, _)| key)) {
        return;
    }

    // A node has a row for each routed network, so the comparison must not be quadratic.
    let mut is_kept: std::collections::BTreeMap<K, bool> =
        old().map(|(key, _)| (key, false)).collect();
    for (key, value) in new() {
        match is_kept.get_mut(&key) {
            Some(is_kept) => *is_kept = true,
            None => drop(index.insert(key, value)),
        }
    }
    for (key, _) in is_kept.iter().filter(|(_, is_kept)| !**is_kept) {
        index.remove(key);
    }
}
