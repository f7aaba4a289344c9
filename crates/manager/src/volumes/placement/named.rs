//! Decides where a task with named volumes may run, and which of them it claims there.

use std::collections::BTreeMap;

use rand::{Rng, RngExt};
use shoal_raft_store::{State, VolumeChange};
use shoal_types::{
    Id, NodeId, Timestamp,
    object::{FirstUse, Node, NodeState, Service, Task, TaskSlot, Volume, VolumeClaim},
};

use crate::{
    schedule::{NodeIndex, Request},
    volumes::{
        copies::{
            outage::{self, location},
            outdated::outdated,
            split,
        },
        fence::writers::{obstructed_move, stopping_predecessor},
        lifecycle::claim_epoch,
        mounts,
        moves::plan::{Step, settle},
        nodes::{copy_on, is_drained, node_name},
        users::users,
    },
};

/// Where a task may run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Site {
    Anywhere,
    /// On this node. The text describes the volume that requires it.
    Home(NodeId, String),
    /// On this node if the task fits there, and otherwise anywhere.
    Preferred(NodeId),
    /// Nowhere yet, for this reason.
    Wait(String),
}

/// The role of one volume in the placement of a task.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// The task uses the volume of whichever node it runs on, as in Swarm.
    Untracked,
    /// The task claims the volume on whichever node it runs on.
    Claim,
    /// The volume on this node must be claimed before the task is placed.
    Found(NodeId),
    Home(NodeId),
    Wait(String),
}

/// The needs of all volumes of one task.
#[derive(Debug)]
pub(crate) struct Placement {
    /// By volume name, with whether the task may claim the volume.
    needs: BTreeMap<String, (Need, bool)>,
}

impl Placement {
    /// Returns `None` if volumes do not affect the placement of `task`.
    pub(crate) fn of(
        state: &State,
        index: &NodeIndex,
        service: &Service,
        task: &Task,
        now: Timestamp,
    ) -> Option<Self> {
        let volumes = mounts::claimable_by_name(task, service.spec.mode);
        let has_own_policy = service.spec.extensions.volume_policy.is_some();
        let is_bound = volumes
            .iter()
            .any(|(name, may_claim)| *may_claim || state.volume(name).is_some());
        if !is_bound || !mounts::follows_homes(state, &service.spec) {
            return None;
        }
        let request = Request::of(task);
        let needs = volumes.into_iter().map(|(name, may_claim)| {
            let mounted = Mounted {
                state,
                index,
                task,
                request: &request,
                has_own_policy,
                name: &name,
                may_claim,
                now,
            };
            let need = mounted.need();
            (name, (need, may_claim))
        });
        Some(Self {
            needs: needs.collect(),
        })
    }

    /// Returns the placement of a task whose group has chosen its node.
    pub(crate) fn of_member(needs: BTreeMap<String, Need>) -> Self {
        Self {
            needs: needs
                .into_iter()
                .map(|(name, need)| (name, (need, true)))
                .collect(),
        }
    }

    /// Returns the claims of volumes that were found on a node. Apply them, and then compute the placement again.
    pub(crate) fn discoveries(
        &self,
        state: &State,
        task: &Task,
        now: Timestamp,
        rng: &mut impl Rng,
    ) -> Vec<VolumeChange> {
        let found = self
            .needs
            .iter()
            .filter_map(|(name, (need, _))| match need {
                Need::Found(node) => Some(claim(state, task, name, *node, now, rng)),
                _other => None,
            });
        found.collect()
    }

    pub(crate) fn site(&self, state: &State, index: &NodeIndex, task: &Task) -> Site {
        let mut homes = Vec::new();
        for (name, (need, may_claim)) in &self.needs {
            match need {
                Need::Wait(reason) => return Site::Wait(reason.clone()),
                Need::Found(node) => return Site::Wait(location(state, name, *node)),
                Need::Home(node) => homes.push((*may_claim, name, *node)),
                Need::Untracked | Need::Claim => {}
            }
        }
        // A volume that the task may claim counts more than one that it shares.
        homes.sort_by_key(|(may_claim, ..)| !*may_claim);
        let Some(&(_, name, home)) = homes.first() else {
            return self.site_without_home(state, index, task);
        };
        if let Some((_, other, node)) = homes.iter().find(|(.., node)| *node != home) {
            return Site::Wait(format!(
                "{}, but {}. To move it: shoal volume move {other} {}",
                location(state, name, home),
                location(state, other, *node),
                node_name(state, home)
            ));
        }
        Site::Home(home, location(state, name, home))
    }

    /// After a release, a task starts empty rather than on an outdated copy.
    fn site_without_home(&self, state: &State, index: &NodeIndex, task: &Task) -> Site {
        let names: Vec<&String> = self
            .unclaimed()
            .filter(|name| state.volume(name).is_some())
            .collect();
        if names.is_empty() {
            return Site::Anywhere;
        }
        let request = Request::of(task);
        let suitable = index
            .nodes()
            .filter(|info| request.rejected_by(index, info).is_none());
        let ranks = suitable.map(|info| {
            let copy = names
                .iter()
                .find(|name| copy_on(&info.node, name).is_some());
            (
                copy,
                info.node.is_sick(),
                index.rank(task.service, info.node.id, 0),
            )
        });
        match ranks.min() {
            Some((None, _, rank)) => Site::Preferred(rank.node),
            Some((Some(name), _, rank)) => {
                let node = node_name(state, rank.node);
                Site::Wait(format!(
                    "every suitable node has an older copy of its volume {name}. Remove the copy on {node}, \
                     or use it: shoal volume home {name} {node}"
                ))
            }
            None => Site::Anywhere,
        }
    }

    /// Returns the volumes that the task claims on whichever node it runs on.
    fn unclaimed(&self) -> impl Iterator<Item = &String> {
        let needs = self.needs.iter();
        needs.filter_map(|(name, (need, _))| (*need == Need::Claim).then_some(name))
    }

    /// Returns the changes that claim the task's remaining volumes on `node`.
    pub(crate) fn new_claims(
        &self,
        state: &State,
        task: &Task,
        node: NodeId,
        now: Timestamp,
        rng: &mut impl Rng,
    ) -> Vec<VolumeChange> {
        self.unclaimed()
            .map(|name| claim(state, task, name, node, now, rng))
            .collect()
    }

    /// Returns the task's claims on `node`. `state` must include [`Self::new_claims`].
    pub(crate) fn claims_on(&self, state: &State, node: &Node) -> Vec<VolumeClaim> {
        let volumes = self.needs.keys().filter_map(|name| state.volume(name));
        volumes
            .filter(|volume| volume.body.home == Some(node.id))
            .map(|volume| {
                let stored = copy_on(node, &volume.name).map_or(0, |copy| copy.epoch);
                let first_use = if stored == volume.body.epoch {
                    FirstUse::Refuse
                } else {
                    volume.body.first_use()
                };
                VolumeClaim {
                    name: volume.name.clone(),
                    epoch: volume.body.epoch,
                    first_use,
                }
            })
            .collect()
    }
}

/// Returns the last task of the slot of `task` that used the volume.
fn last_user<'a>(state: &'a State, task: &Task, name: &str) -> Option<&'a Task> {
    let earlier = state
        .tasks_in_slot(task.service, &task.slot)
        .filter(|other| {
            split::has_started(other) && mounts::names(other).any(|mounted| mounted == name)
        });
    let last = earlier.max_by_key(|other| other.meta.created_at)?;
    Some(&**last)
}

/// Returns the node of the slot's copy of a split volume, unless that is the home. The task stays
/// there until the copies are merged.
fn own_copy(state: &State, task: &Task, name: &str) -> Option<NodeId> {
    let home = state.volume(name)?.body.home?;
    let last = last_user(state, task, name)?.node?;
    let is_kept = last != home && split::holders(state, name).contains(&last);
    is_kept.then_some(last)
}

fn claim(
    state: &State,
    task: &Task,
    name: &str,
    home: NodeId,
    now: Timestamp,
    rng: &mut impl Rng,
) -> VolumeChange {
    VolumeChange::Claim {
        id: Id::from_random(rng.random()),
        name: name.to_owned(),
        previous: state.volume(name).map(|volume| volume.body.epoch),
        epoch: claim_epoch(state, name, now),
        home,
        user: match task.slot {
            TaskSlot::Slot(slot) => Some((task.service_name.clone(), slot)),
            TaskSlot::Node(_) => None,
        },
    }
}

/// Returns the role of a volume for a task that can run on its home.
pub(crate) fn need_at_home(state: &State, task: &Task, volume: &Volume, home: NodeId) -> Need {
    if let Some(reason) = outdated(state, volume).or_else(|| obstructed_move(state, task, home)) {
        return Need::Wait(reason);
    }
    if volume.pending_promotion().is_some() {
        return Need::Wait(outage::moving(&volume.name, &node_name(state, home)));
    }

    match stopping_predecessor(state, task, home, &volume.name) {
        Some(other) => Need::Wait(format!(
            "its volume {} is in use by task {}, which is stopping",
            volume.name, other.id
        )),
        None => Need::Home(home),
    }
}

/// One volume of the task that is being placed.
struct Mounted<'a> {
    state: &'a State,
    index: &'a NodeIndex,
    task: &'a Task,
    request: &'a Request,
    /// The service has chosen its policy, so it does not expect Swarm's volume on each node.
    has_own_policy: bool,
    name: &'a str,
    may_claim: bool,
    now: Timestamp,
}

impl Mounted<'_> {
    fn need(&self) -> Need {
        if let Some(node) = own_copy(self.state, self.task, self.name) {
            return Need::Home(node);
        }
        let Some(volume) = self.state.volume(self.name) else {
            return self.discover();
        };
        let Some(id) = volume.body.home else {
            return self.unbound();
        };
        if let Some(reason) = outdated(self.state, volume) {
            return Need::Wait(reason);
        }
        let Some(home) = self.state.node(&id) else {
            // A machine that left and joined again has a new id.
            let mut copies = self.state.volume_copies(self.name);
            return match copies.find(|(_, copy)| copy.epoch == volume.body.epoch) {
                Some((node, _)) if self.may_claim => Need::Found(node.id),
                _none => self.lost(id, "was removed"),
            };
        };
        if copy_on(home, self.name).is_some_and(|copy| copy.has_options) {
            // A user has replaced the volume with one on shared storage.
            return Need::Untracked;
        }
        if self.is_namesake(volume, home) {
            return Need::Untracked;
        }
        if home.status.state == NodeState::Down {
            return self.lost(id, "is down");
        }
        let is_usable = !is_drained(home) && self.request.suits(home);
        if let Some(moving) = volume.body.moving
            && (volume.body.is_frozen() || !is_usable)
        {
            let (name, to) = (self.name, node_name(self.state, moving.to));
            return Need::Wait(outage::moving(name, &to));
        }
        if !is_usable {
            return self.displaced(volume, home);
        }
        need_at_home(self.state, self.task, volume, id)
    }

    /// Returns whether the service means another volume of this name. In Swarm, services that are
    /// bound to different nodes may use one name for different data.
    fn is_namesake(&self, volume: &Volume, home: &Node) -> bool {
        !self.has_own_policy
            && !self.request.suits(home)
            && !volume.body.users.contains_key(&self.task.service_name)
            && !users(self.state, volume).is_empty()
    }

    /// The volume does not bind the task to a node.
    fn unbound(&self) -> Need {
        if self.may_claim {
            Need::Claim
        } else {
            Need::Untracked
        }
    }

    /// Looks for an unclaimed volume on the nodes.
    fn discover(&self) -> Need {
        if !self.may_claim || mounts::has_options(self.state, self.name) {
            return Need::Untracked;
        }
        let copies = self.state.volume_copies(self.name);
        let holders: Vec<&Node> = copies.map(|(node, _)| &**node).collect();
        if holders.is_empty() {
            return Need::Claim;
        }
        // The other holders have leftovers of earlier tasks.
        let used: Vec<&Node> = holders
            .iter()
            .copied()
            .filter(|node| self.is_used_on(node.id))
            .collect();
        let last = last_user(self.state, self.task, self.name).and_then(|last| last.node);
        match (used.as_slice(), last) {
            ([only], _) if last == Some(only.id) || self.request.suits(only) => {
                return Need::Found(only.id);
            }
            // A claim would take another service away from its data.
            ([_, ..], Some(last)) if used.iter().any(|node| node.id == last) => {
                return Need::Home(last);
            }
            _ => {}
        }

        let mut suitable = holders.clone();
        suitable.retain(|node| self.request.suits(node));
        if !self.has_own_policy && suitable.iter().all(|node| !self.is_used_on(node.id)) {
            if !used.is_empty() {
                return Need::Untracked;
            } else if suitable.is_empty() {
                return Need::Claim;
            }
        }
        if let [only] = holders.as_slice() {
            return Need::Found(only.id);
        }
        match suitable.as_slice() {
            [only] if used.iter().any(|node| node.id == only.id) => return Need::Home(only.id),
            _ if used.is_empty() => {
                if let Some(node) = self.obvious_copy(&holders, &suitable) {
                    return Need::Found(node);
                }
            }
            _ => {}
        }
        let (name, count) = (self.name, holders.len());
        Need::Wait(format!(
            "its volume {name} exists on {count} nodes. To choose one: shoal volume home {name} NODE"
        ))
    }

    /// Chooses among unused copies, if the constraints select one or at most one has files.
    fn obvious_copy(&self, holders: &[&Node], suitable: &[&Node]) -> Option<NodeId> {
        let has_files = |node: &&&Node| copy_on(node, self.name).is_some_and(|copy| !copy.is_empty);
        let filled: Vec<&Node> = holders.iter().filter(has_files).copied().collect();

        match (filled.as_slice(), suitable) {
            (_, [only]) | ([only], _) => Some(only.id),
            ([], _) => {
                let best = suitable.iter().min_by_key(|node| {
                    let info = self.index.get(node.id);
                    let fits =
                        info.is_some_and(|i| self.request.rejected_by(self.index, i).is_none());
                    (!fits, self.index.rank(self.task.service, node.id, 0))
                });
                best.map(|node| node.id)
            }
            _ => None,
        }
    }

    /// Returns whether some slot of any service last used the volume on `node`.
    fn is_used_on(&self, node: NodeId) -> bool {
        let tasks = self.state.tasks_on(node);
        let mut mounting = tasks.filter(|task| mounts::names(task).any(|name| name == self.name));
        mounting.any(|task| {
            last_user(self.state, task, self.name).is_some_and(|last| last.node == Some(node))
        })
    }

    /// The home is up, but it is drained or does not meet the task's constraints.
    fn displaced(&self, volume: &Volume, home: &Node) -> Need {
        let (state, name) = (self.state, self.name);
        let users = users(state, volume);
        let is_shared = users.iter().any(|u| u.service.id != self.task.service);
        let is_for_others = is_shared && !self.request.suits(home);
        let wait =
            |detail: &str| Need::Wait(format!("{} {detail}", location(state, name, home.id)));
        // A new service takes over the volume of a removed one, and the volume then moves for it.
        let is_new_user =
            users.is_empty() && !volume.body.users.contains_key(&self.task.service_name);
        let is_current = copy_on(home, name).is_some_and(|copy| copy.epoch == volume.body.epoch);
        if is_new_user && is_current && self.may_claim {
            return Need::Found(home.id);
        }
        let problem = if is_drained(home) {
            "is drained"
        } else {
            "does not meet the task's constraints"
        };
        let problem = match settle(state, self.index, volume, self.now) {
            Step::Propose(_) | Step::RetryAt(_) => return wait("and is about to move"),
            Step::Blocked { reason, .. } => format!("{problem}, and it cannot move: {reason}"),
            // The task has an outdated spec, or another volume of its group is moving.
            Step::Nothing
                if self.may_claim && !is_for_others && (is_current || !users.is_empty()) =>
            {
                return wait(&format!("and that node {problem}"));
            }
            Step::Nothing => problem.to_owned(),
        };
        // The volume moves once the constraints of its other users have changed too.
        let has_used = volume.body.users.contains_key(&self.task.service_name);
        if is_for_others && has_used {
            return wait(&format!("with other services, and that node {problem}"));
        }
        self.lost(home.id, &problem)
    }

    /// The task cannot reach the data. `problem` describes the home.
    fn lost(&self, home: NodeId, problem: &str) -> Need {
        Need::Wait(outage::wait(self.state, self.name, home, problem))
    }
}
