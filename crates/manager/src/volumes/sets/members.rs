//! Derives the groups from the specs of the services.

use std::collections::{BTreeMap, BTreeSet};

use shoal_raft_store::State;
use shoal_types::{
    NodeId, Slot,
    object::{Membership, Service, Task, Volume, kind},
    spec::{Mount, MountKind, ServiceMode, VolumePolicy, stack_of},
};

use super::{
    host_paths::{self, HostPath, overlap},
    linked::VolumeSet,
};
use crate::volumes::{
    mounts::{self, next_task},
    users::{User, users},
};

/// The most slots whose volumes are tracked. A node reports no more volumes than this.
const MAX_SLOTS: u64 = 2000;

pub(crate) struct Member<'a> {
    pub(crate) user: User<'a>,
    pub(crate) stack: &'a str,
    pub(crate) paths: Vec<HostPath<'a>>,
    /// The volumes that all of the service's tasks share.
    shared: Vec<String>,
}

impl<'a> Member<'a> {
    pub(crate) fn new(state: &State, service: &'a Service) -> Self {
        let mut member = Self {
            user: User::new(state, service, Slot(1)),
            stack: stack(service),
            paths: Vec::new(),
            shared: Vec::new(),
        };
        if member.user.policy != VolumePolicy::Any {
            member.paths = host_paths::of(&service.spec.task).collect();
            member.shared = mounts::shared_names(&next_task(service, Slot(1))).collect();
            member.shared.retain(|name| !mounts::is_remote(state, name));
            member.shared.extend(
                service
                    .spec
                    .task
                    .container
                    .mounts
                    .iter()
                    .filter_map(memory_volume),
            );
        }
        member
    }

    pub(crate) fn name(&self) -> &'a str {
        &self.user.service.spec.name
    }

    /// Returns the node that the service's deployment chose.
    pub(crate) fn planned_node(&self) -> Option<NodeId> {
        self.user.service.spec.extensions.group_node
    }

    /// Returns the tasks that have a node and should keep running.
    pub(crate) fn live_tasks<'s>(
        &self,
        state: &'s State,
    ) -> impl Iterator<Item = &'s Task> + use<'s> {
        let tasks = state.tasks_of(self.user.service.id).map(|task| &**task);
        tasks.filter(|t| t.node.is_some() && t.desired.wants_run() && !t.status.state.is_terminal())
    }

    /// Returns the volumes of all slots, each with a slot that mounts it.
    pub(crate) fn volumes(&self, state: &State) -> BTreeMap<String, Slot> {
        let service = self.user.service;
        if self.user.policy == VolumePolicy::Any {
            return BTreeMap::new();
        }

        let mut slots = BTreeSet::new();
        if mounts::has_slot_volumes(&service.spec.task) {
            let replicas = service.replicas().unwrap_or(0).min(MAX_SLOTS);
            slots.extend((1..=replicas).map(Slot));
            slots.extend(
                state
                    .volumes()
                    .filter_map(|v| v.body.users.get(self.name())),
            );
        }
        // The slots of a job start at 0.
        slots.insert(Slot((!service.spec.mode.is_job()).into()));

        let mut volumes = BTreeMap::new();
        for slot in slots {
            volumes.extend(mounts::names(&next_task(service, slot)).map(|name| (name, slot)));
        }
        volumes.retain(|name, _| !mounts::is_remote(state, name));
        volumes
    }

    /// Returns whether the service forms a group even if it is linked to no other.
    fn needs_home(&self) -> bool {
        !self.shared.is_empty()
            || self.paths.iter().any(|path| path.is_written)
            || self.planned_node().is_some()
    }

    /// Returns whether `other`, a service of the same stack, must run on the same node.
    fn attracts(&self, other: &Self) -> bool {
        let mut named = self.user.service.spec.extensions.group_with.iter();
        let mut written = self.paths.iter().filter(|path| path.is_written);
        named.any(|name| name == other.name())
            || written.any(|own| other.paths.iter().any(|p| overlap(own.path, p.path)))
    }
}

/// Services that run on one node.
pub(crate) struct ServiceGroup<'a> {
    /// Sorted by name, and never empty.
    pub(crate) members: Vec<Member<'a>>,
    /// The users of each volume, in the form in which its record stores them.
    pub(crate) volumes: BTreeMap<String, BTreeMap<String, Slot>>,
}

impl<'a> ServiceGroup<'a> {
    /// Returns all groups. Only a volume links the services of different stacks, because a deploy
    /// token needs a permission to mount another stack's volume.
    pub(crate) fn all(state: &'a State) -> Vec<Self> {
        let members = candidates(state);
        let mut sets = DisjointSets((0..members.len()).collect());
        let mut first_users: BTreeMap<&str, usize> = BTreeMap::new();
        let mut stacks: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (index, member) in members.iter().enumerate() {
            for name in &member.shared {
                sets.join(index, *first_users.entry(name).or_insert(index));
            }
            let earlier = stacks.entry(member.stack).or_default();
            for &other in &*earlier {
                if member.attracts(&members[other]) || members[other].attracts(member) {
                    sets.join(index, other);
                }
            }
            earlier.push(index);
        }

        let mut groups: BTreeMap<usize, Vec<Member<'a>>> = BTreeMap::new();
        for (index, member) in members.into_iter().enumerate() {
            groups.entry(sets.root(index)).or_default().push(member);
        }
        let groups = groups.into_values();
        groups
            .filter(|members| members.len() > 1 || members[0].needs_home())
            .map(|members| Self::new(state, members))
            .collect()
    }

    fn new(state: &State, members: Vec<Member<'a>>) -> Self {
        let mut volumes: BTreeMap<String, BTreeMap<String, Slot>> = BTreeMap::new();
        for member in &members {
            for (name, slot) in member.volumes(state) {
                volumes
                    .entry(name)
                    .or_default()
                    .insert(member.name().to_owned(), slot);
            }
        }
        Self { members, volumes }
    }

    /// Returns the group that mounts the volume.
    pub(crate) fn of_volume(state: &'a State, name: &str) -> Option<Self> {
        let mut groups = Self::all(state).into_iter();
        groups.find(|group| group.mounts(name))
    }

    pub(crate) fn mounts(&self, name: &str) -> bool {
        self.volumes.contains_key(name)
    }

    /// Names a host path that a member writes to.
    pub(crate) fn written_path(&self) -> Option<String> {
        let mut paths = self.members.iter().flat_map(|member| &member.paths);
        Some(host_paths::describe(
            paths.find(|path| path.is_written)?.path,
        ))
    }

    pub(crate) fn services(&self) -> impl Iterator<Item = &'a Service> {
        self.members.iter().map(|member| member.user.service)
    }

    pub(crate) fn records<'s>(&self, state: &'s State) -> Vec<&'s Volume> {
        let records = self.volumes.keys().filter_map(|name| state.volume(name));
        records.map(|volume| &**volume).collect()
    }

    /// Returns the volumes that leave `node` when the group does, and all services that follow.
    pub(crate) fn cargo<'s>(&self, state: &'s State, node: NodeId) -> VolumeSet<'s>
    where
        'a: 's,
    {
        let mut own = self.records(state);
        own.retain(|volume| volume.body.home == Some(node));
        let mut cargo = VolumeSet::of_all(state, own, |volume| !is_grouped(state, volume));

        cargo
            .users
            .retain(|user| self.services().all(|s| s.id != user.service.id));
        cargo
            .users
            .extend(self.members.iter().map(|member| member.user.clone()));
        cargo
    }
}

/// Returns the name of a `tmpfs` volume. It links its users, but has no data that could move.
fn memory_volume(mount: &Mount) -> Option<String> {
    let MountKind::Volume {
        name,
        driver_options,
        ..
    } = &mount.kind
    else {
        return None;
    };
    let is_tmpfs = driver_options
        .get("type")
        .is_some_and(|kind| kind == "tmpfs");
    (is_tmpfs && !name.is_empty() && !name.contains("{{")).then(|| name.clone())
}

pub(crate) fn stack(service: &Service) -> &str {
    stack_of(&service.spec.labels).unwrap_or_default()
}

/// Returns the services that may belong to a group, sorted by name.
fn candidates(state: &State) -> Vec<Member<'_>> {
    let eligible = || {
        state.services().filter(|service| {
            let mode = service.spec.mode;
            service.spec.extensions.compose
                && !matches!(mode, ServiceMode::Global | ServiceMode::GlobalJob)
        })
    };
    let named: BTreeSet<&String> = eligible()
        .flat_map(|s| &s.spec.extensions.group_with)
        .collect();

    let linked = eligible().filter(|service| {
        let spec = &service.spec;
        !spec.task.container.mounts.is_empty()
            || !spec.extensions.group_with.is_empty()
            || spec.extensions.group_node.is_some()
            || named.contains(&spec.name)
    });
    let mut members: Vec<_> = linked.map(|service| Member::new(state, service)).collect();
    members.sort_by_key(Member::name);
    members
}

/// A union-find structure. Each element holds the index of its parent.
struct DisjointSets(Vec<usize>);

impl DisjointSets {
    fn root(&mut self, mut index: usize) -> usize {
        while self.0[index] != index {
            self.0[index] = self.0[self.0[index]];
            index = self.0[index];
        }
        index
    }

    fn join(&mut self, a: usize, b: usize) {
        let (a, b) = (self.root(a), self.root(b));
        self.0[a.max(b)] = a.min(b);
    }
}

/// Returns the recorded state of the service's group, if it belongs to one.
pub(crate) fn membership(state: &State, service: &Service) -> Option<Membership> {
    if !service.spec.extensions.compose {
        return None;
    }
    let homes = state.get_by_name::<kind::Homes>(stack(service))?;
    homes.body.members.get(&service.id).copied()
}

/// Returns whether a group decides when the volume moves.
pub(crate) fn is_grouped(state: &State, volume: &Volume) -> bool {
    let users = users(state, volume);
    users
        .iter()
        .any(|user| membership(state, user.service).is_some())
}
