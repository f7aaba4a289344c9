//! Derives the sets of volumes that replicate and fail over together.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use shoal_raft_store::State;
use shoal_types::{
    NodeId, TaskState,
    object::{Move, Node, ReplicaState, Replication, SnapshotId, Task, Volume},
    spec::{Failover, MountKind, NetworkMode, Protect, TaskSpec},
    wire::ImageFetch,
};

use crate::{
    schedule::{Request, takes_new_tasks},
    volumes::{
        copies::{
            outdated::is_in_doubt,
            replication::{self, moves_by_rounds},
            split,
        },
        lifecycle::{self, Action},
        mounts,
        moves::arrivals::image_fetch,
        nodes::{copy_on, home_copy, is_ready, manager_count},
        placement::anonymous::awaited_on,
        sets::{self, host_paths::writes_host_path, members::ServiceGroup},
        users::users,
    },
};

pub(super) type Roles = BTreeMap<NodeId, ReplicaState>;

pub(super) struct Member {
    pub(super) volume: Volume,
    /// The stored record, adjusted to the volume's epoch.
    pub(super) record: Replication,
}

impl Member {
    pub(super) fn name(&self) -> String {
        self.volume.name.clone()
    }

    /// Returns whether the home has reported the volume with its current epoch.
    pub(super) fn is_reported(&self, state: &State) -> bool {
        home_copy(state, &self.volume).is_some_and(|copy| copy.epoch == self.record.epoch)
    }

    pub(super) fn snapshot(&self, sequence: u64) -> SnapshotId {
        let epoch = self.record.epoch;
        SnapshotId { epoch, sequence }
    }
}

/// The replicated volumes of one group. The strictest of their settings apply to all of them.
pub(super) struct Unit {
    pub(super) home: NodeId,
    /// Sorted by name, and never empty.
    pub(super) members: Vec<Member>,
    pub(super) moving: Option<Move>,
    pub(super) roles: Roles,
    /// The number of replicas; 0 while replication ends.
    pub(super) wanted: usize,
    pub(super) every: Duration,
    pub(super) max_loss: Duration,
    pub(super) is_automatic: bool,
    /// No task runs on the home, and one on a former home has not ended, as after a restore.
    pub(super) has_former_writer: bool,
    /// The home may not have the current data, so nothing is copied or promoted.
    pub(super) is_held: bool,
    /// The data of the same tasks that has no replicas.
    pub(super) left_behind: Vec<String>,
    pub(super) images: Vec<ImageFetch>,
    requests: Vec<Request>,
}

impl Unit {
    pub(super) fn all(state: &State) -> Vec<Self> {
        let groups = LazyCell::new(|| ServiceGroup::all(state));
        let by_volume = LazyCell::new(|| {
            let pairs = groups
                .iter()
                .rev()
                .flat_map(|group| group.volumes.keys().map(move |name| (name, group)));
            pairs.collect::<BTreeMap<_, _>>()
        });
        let (mut units, mut seen) = (Vec::new(), BTreeSet::new());

        for volume in state.volumes() {
            if is_replicated(state, volume)
                && !seen.contains(&volume.name)
                && let Some(unit) =
                    Self::of(state, by_volume.get(&volume.name).copied(), volume, &seen)
            {
                seen.extend(unit.members.iter().map(Member::name));
                units.push(unit);
            }
        }
        units
    }

    /// Returns the unit of `volume`, without the volumes in `taken`.
    fn of<'a>(
        state: &'a State,
        services: Option<&ServiceGroup<'a>>,
        volume: &'a Volume,
        taken: &BTreeSet<String>,
    ) -> Option<Self> {
        let (home, moving) = (volume.body.home?, volume.body.moving);
        let group = sets::of_group(state, volume, services);
        let (volumes, others): (Vec<&Volume>, Vec<&Volume>) =
            group.volumes.iter().copied().partition(|other| {
                is_replicated(state, other)
                    && !taken.contains(&other.name)
                    && other.body.moving == moving
                    && policy(state, other).is_some() == policy(state, volume).is_some()
            });

        let policies: Vec<Protect> = volumes.iter().filter_map(|v| policy(state, v)).collect();
        let shortest = |setting: fn(&Protect) -> Duration| {
            let shortest = policies.iter().map(setting).min();
            shortest.unwrap_or_else(|| setting(&Protect::default()))
        };
        let copies = policies.iter().map(|policy| policy.copies).max();
        let members: Vec<Member> = volumes
            .iter()
            .map(|volume| Member {
                volume: Volume::clone(volume),
                record: replication::current(state, volume),
            })
            .collect();
        let path = services.and_then(ServiceGroup::written_path);
        let users_here = group.users.iter();
        let anonymous = users_here.filter_map(|user| awaited_on(state, user.service, home));
        let others = others.iter().map(|other| &other.name).chain(anonymous);
        let others = others.map(|name| format!("volume {name}"));

        // A job that is bound to the home, such as a backup, must not prevent all replicas.
        let mut followers: Vec<_> = group.users.iter().collect();
        if followers
            .iter()
            .any(|user| !user.service.spec.mode.is_job())
        {
            followers.retain(|user| !user.service.spec.mode.is_job());
        }
        let mut images: Vec<_> = volumes
            .iter()
            .flat_map(|volume| users(state, volume))
            .filter(|user| !user.service.spec.mode.is_job())
            .map(|user| image_fetch(&user.service.spec.task))
            .collect();
        images.dedup();

        let mut unit = Self {
            home,
            moving,
            roles: common_roles(&members),
            members,
            wanted: copies.map_or(0, |copies| usize::from(copies) - 1),
            every: shortest(|policy| policy.every),
            max_loss: shortest(|policy| policy.max_loss),
            is_automatic: false,
            has_former_writer: false,
            is_held: volumes
                .iter()
                .any(|volume| !lifecycle::permits(state, volume, Action::Failover)),
            left_behind: others.chain(path).collect(),
            images,
            requests: followers.iter().map(|user| user.request.clone()).collect(),
        };
        if volumes.iter().any(|volume| asks_for_auto(volume)) && unit.wanted > 0 {
            unit.is_automatic = unit.obstacle(state, &tasks_on(state, home)).is_none();

            let tasks = group
                .users
                .iter()
                .flat_map(|user| state.tasks_of(user.service.id));
            let (here, elsewhere): (Vec<_>, Vec<_>) = tasks
                .filter(|task| !task.status.state.is_terminal() && unit.is_claimed_by(task))
                .partition(|task| task.node == Some(home));
            unit.has_former_writer = !elsewhere.is_empty()
                && here
                    .iter()
                    .all(|task| task.status.state < TaskState::Running);
        }
        Some(unit).filter(|unit| !unit.members.is_empty())
    }

    /// Returns why the unit cannot fail over automatically while `tasks` are on its home.
    fn obstacle(&self, state: &State, tasks: &[&Task]) -> Option<String> {
        if manager_count(state) < 3 {
            return Some("the cluster has fewer than three managers".to_owned());
        }
        if let Some(data) = self.left_behind.first() {
            return Some(format!(
                "its tasks also use the {data}, which has no replica"
            ));
        }

        for Member { volume, .. } in &self.members {
            let name = &volume.name;
            if !asks_for_auto(volume) {
                return Some(format!(
                    "its tasks also use the volume {name}, whose failover is manual"
                ));
            }

            for user in users(state, volume) {
                if let Some(reason) = escapes_fence(&user.service.spec.task) {
                    return Some(format!("service {} {reason}", user.service.spec.name));
                }
            }

            // A task may have an earlier spec, or belong to a service that does not follow homes.
            for task in tasks {
                let access = split::access(state, task, name);
                let Some(writes) = access.filter(|_| !task.status.state.is_terminal()) else {
                    continue;
                };
                let unclaimed =
                    (writes && !self.is_claimed_by(task)).then_some("does not follow its home");
                if let Some(reason) = unclaimed.or_else(|| escapes_fence(&task.spec)) {
                    return Some(format!("service {} {reason}", task.service_name));
                }
                if let Some(other) = mounts::names(task).find(|other| {
                    self.member(other).is_none() && split::access(state, task, other) == Some(true)
                }) {
                    return Some(format!(
                        "its tasks also use the volume {other}, which has no replica"
                    ));
                }
            }
        }
        None
    }

    /// Returns the name and epoch of each volume.
    pub(super) fn epochs(&self) -> Vec<(String, u64)> {
        self.members
            .iter()
            .map(|m| (m.name(), m.record.epoch))
            .collect()
    }

    pub(super) fn member(&self, name: &str) -> Option<&Member> {
        self.members
            .iter()
            .find(|member| member.volume.name == name)
    }

    pub(super) fn is_claimed_by(&self, task: &Task) -> bool {
        let mut claims = task.extensions.volumes.iter();
        claims.any(|claim| self.member(&claim.name).is_some())
    }

    /// Returns whether the tasks could run on `node`, regardless of its load.
    pub(super) fn suits(&self, node: &Node) -> bool {
        self.requests.iter().all(|request| request.suits(node))
    }

    pub(super) fn is_in_doubt(&self, state: &State) -> bool {
        let mut members = self.members.iter();
        members.any(|member| is_in_doubt(state, &member.volume))
    }

    pub(super) fn has_lease(&self) -> bool {
        self.members
            .iter()
            .any(|member| member.record.lease.is_some())
    }

    pub(super) fn is_promoting(&self) -> bool {
        self.promoting().next().is_some()
    }

    /// Returns the members whose snapshot the home has yet to clone.
    pub(super) fn promoting(&self) -> impl Iterator<Item = &Member> {
        self.members
            .iter()
            .filter(|member| member.record.promotion.is_some())
    }

    /// Returns the nodes that receive rounds.
    pub(super) fn replicas(&self) -> impl Iterator<Item = NodeId> {
        let roles = self.roles.iter();
        roles.filter_map(|(node, role)| (*role != ReplicaState::Retired).then_some(*node))
    }
}

/// Returns why the volume's `failover: auto` has no effect.
pub fn failover_obstacle(state: &State, volume: &Volume) -> Option<String> {
    failover_obstacle_with(state, volume, &tasks_on(state, volume.body.home?))
}

/// Like [`failover_obstacle`], if `tasks` were the tasks on the home.
pub(crate) fn failover_obstacle_with(
    state: &State,
    volume: &Volume,
    tasks: &[&Task],
) -> Option<String> {
    if !asks_for_auto(volume) {
        return None;
    }
    let unit = unit_of(state, volume)?;
    unit.obstacle(state, tasks).filter(|_| unit.wanted > 0)
}

fn unit_of(state: &State, volume: &Volume) -> Option<Unit> {
    let group = ServiceGroup::of_volume(state, &volume.name);
    Unit::of(state, group.as_ref(), volume, &BTreeSet::new())
}

fn tasks_on(state: &State, node: NodeId) -> Vec<&Task> {
    state.tasks_on(node).map(|task| &**task).collect()
}

/// Returns whether an eligible replica is on a node that could run the volume's tasks.
pub(crate) fn has_successor(state: &State, volume: &Volume) -> bool {
    let Some(unit) = unit_of(state, volume) else {
        return false;
    };

    unit.roles.iter().any(|(id, role)| {
        *role == ReplicaState::Eligible
            && state
                .node(id)
                .is_some_and(|node| takes_new_tasks(node) && unit.suits(node))
    })
}

fn asks_for_auto(volume: &Volume) -> bool {
    let protect = volume.extensions.protect.as_ref();
    protect.is_some_and(|protect| protect.failover == Failover::Auto)
}

/// Returns the volume's settings if it should have replicas.
fn policy(state: &State, volume: &Volume) -> Option<Protect> {
    let protect = *volume.extensions.protect.as_deref()?;
    let was_removed = || has_vanished(state, volume) && users(state, volume).is_empty();
    (protect.is_image() && protect.copies > 1 && !was_removed()).then_some(protect)
}

/// Returns whether a home that had the volume no longer reports it.
fn has_vanished(state: &State, volume: &Volume) -> bool {
    let home = volume.body.home.and_then(|home| state.node(&home));
    volume.pending_promotion().is_none()
        && home
            .is_some_and(|home| is_ready(state, home.id) && copy_on(home, &volume.name).is_none())
}

/// Returns whether the volume has a record of replicas, or should get one. A move keeps the method
/// with which it began.
fn is_replicated(state: &State, volume: &Volume) -> bool {
    let body = &volume.body;
    if body.moving.is_some() {
        return moves_by_rounds(volume);
    }

    let is_image =
        || home_copy(state, volume).is_some_and(|copy| copy.is_image && copy.epoch == body.epoch);
    let should_begin = || policy(state, volume).is_some() && is_image();
    !volume.extensions.awaits_restore && (volume.extensions.replication.is_some() || should_begin())
}

/// Returns each node's weakest role. The roles differ after a volume has joined the group.
fn common_roles(members: &[Member]) -> Roles {
    let nodes = members
        .iter()
        .flat_map(|member| member.record.replicas.keys());
    let role = |node: &NodeId| {
        let active = members.iter().map(|member| {
            let role = member.record.replicas.get(node).copied();
            role.filter(|role| *role != ReplicaState::Retired)
        });
        match active.clone().flatten().max() {
            None => ReplicaState::Retired,
            Some(role) if active.flatten().count() == members.len() => role,
            Some(role) => role.max(ReplicaState::Seeding),
        }
    };
    nodes.map(|node| (*node, role(node))).collect()
}

/// Returns why a rule in the task's own network namespace would not isolate it.
fn escapes_fence(spec: &TaskSpec) -> Option<&'static str> {
    let options = &spec.extensions.options;
    let has_net_admin = spec.container.cap_add.iter().any(|name| {
        let name = name.to_ascii_uppercase();
        matches!(name.trim_start_matches("CAP_"), "ALL" | "NET_ADMIN")
    });

    // The host sends the traffic of network file systems.
    let mut written = spec
        .container
        .mounts
        .iter()
        .filter(|mount| !mount.read_only);
    let writes_externally = written.any(|mount| match &mount.kind {
        MountKind::Volume {
            driver_options: options,
            ..
        } => !options.is_empty() && options.get("type").is_none_or(|kind| kind != "tmpfs"),
        other => other.plugin().is_some(),
    });

    if writes_externally {
        Some("writes to a volume with a plugin or mount options")
    } else if writes_host_path(spec) {
        Some("writes to a host path")
    } else if spec.host_network {
        Some("uses the host's network")
    } else if matches!(options.network_mode, Some(NetworkMode::Service(_))) {
        Some("uses another service's network")
    } else {
        (options.privileged || has_net_admin).then_some("has the capability NET_ADMIN")
    }
}
