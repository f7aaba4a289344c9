//! Plans `shoal volume merge`, which unites the copies of a split volume on one node.
//!
//! 1. The leader selects a home, and replaces the tasks on other nodes with tasks there.
//! 2. Once no container uses a copy, the client sends its archive to the home. The home adds the
//!    files that it lacks, and returns the conflicts and the archive's digest.
//! 3. The copy's node renames the copy, if it still has that digest.
//!
//! After an interruption, the remaining copies are listed as a problem, and a second run continues.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use shoal_raft_store::{Change, State, VolumeChange};
use shoal_types::{
    NodeId, Slot, Timestamp,
    object::{Node, NodeState, TaskSlot, VolumeId},
};

use crate::{
    schedule::{Request, takes_new_tasks},
    volumes::{
        copies::split::{self, Use},
        error::VolumeError,
        lifecycle::{self, Action, claim_epoch},
        mounts,
        nodes::{copy_on, node_name},
    },
};

/// Why a volume cannot be merged. `node` is a node's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MergeError {
    #[error("no node has a volume named {name} without mount options")]
    NoCopy { name: String },
    #[error(transparent)]
    Busy(#[from] VolumeError),
    #[error(
        "{node} has a copy of volume {name} and is not ready; bring that node back, or remove it"
    )]
    NotReady { name: String, node: String },
    #[error(
        "{node} has newer data than the home of volume {name}; select it first: shoal volume home {name} {node}"
    )]
    Newer { name: String, node: String },
    #[error(
        "the home of volume {name} has no current copy; select another: shoal volume home {name} NODE"
    )]
    HomeLost { name: String },
    #[error(
        "service {service} cannot run on {node}, where volume {name} would be merged; make that node active, and check the service's constraints"
    )]
    Unsuitable {
        name: String,
        node: String,
        service: String,
    },
    #[error(
        "service {service} uses the copy of volume {name} on {node}, and is global or has the volume policy any; stop it or change its policy first"
    )]
    PerNode {
        name: String,
        node: String,
        service: String,
    },
    #[error(
        "the tasks also mount volume {name}, which must be on {node} first: shoal volume {command} {name} {node}"
    )]
    Elsewhere {
        name: String,
        node: String,
        command: &'static str,
    },
}

/// The merge of one volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Merge {
    pub name: String,
    pub home: NodeId,
    /// The other nodes whose copies have data, or may get some before their tasks stop.
    pub sources: BTreeSet<NodeId>,
    users: Vec<(String, Slot)>,
}

type Uses<'a> = BTreeMap<String, Vec<Use<'a>>>;

/// Plans the merge of `name`, and of the other volumes that its tasks would leave behind.
///
/// A volume without a home is merged on the suitable node that has most of its tasks.
pub fn plan_merge(state: &State, name: &str) -> Result<Vec<Merge>, MergeError> {
    let uses = split::uses(state);
    let home = state.volume(name).and_then(|volume| volume.body.home);
    let mut candidates: Vec<_> = state
        .volume_copies(name)
        .filter(|(node, copy)| !copy.has_options && home.is_none_or(|home| home == node.id))
        .collect();
    candidates.sort_by_key(|(node, copy)| {
        let tasks = uses
            .get(name)
            .into_iter()
            .flatten()
            .filter(|used| used.node == node.id);
        (copy.is_empty, Reverse(tasks.count()))
    });

    let mut first_error = None;
    for (node, _) in candidates {
        match plan_on(state, &uses, name, node) {
            Ok(merges) => return Ok(merges),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }

    let name = name.to_owned();
    Err(match (first_error, home) {
        (Some(error), _) => error,
        (None, Some(_)) => MergeError::HomeLost { name },
        (None, None) => MergeError::NoCopy { name },
    })
}

fn plan_on(
    state: &State,
    uses: &Uses<'_>,
    name: &str,
    home: &Node,
) -> Result<Vec<Merge>, MergeError> {
    let mut merges = Vec::new();
    let mut seen = BTreeSet::from([name.to_owned()]);
    let mut pending = vec![name.to_owned()];

    while let Some(name) = pending.pop() {
        check_home(state, &name, home)?;
        let uses = uses.get(&name).map_or(&[][..], Vec::as_slice);
        let mut sources: BTreeSet<NodeId> = state
            .distinct_copies(&name)
            .map(|(node, _)| node.id)
            .collect();

        for used in uses.iter().filter(|used| used.node != home.id) {
            if !takes_new_tasks(home) || !Request::of(used.task).suits(home) {
                let (node, service) = (node_name(state, home.id), used.task.service_name.clone());
                return Err(MergeError::Unsuitable {
                    name,
                    node,
                    service,
                });
            }
            sources.extend(split::is_active(state, used).then_some(used.node));

            let others =
                mounts::names(used.task).filter(|other| !mounts::has_options(state, other));
            pending.extend(others.filter(|other| seen.insert(other.clone())));
        }

        sources.remove(&home.id);
        for source in &sources {
            check_source(state, &name, *source)?;
        }

        merges.push(Merge {
            name,
            home: home.id,
            sources,
            users: users(uses),
        });
    }
    Ok(merges)
}

fn check_home(state: &State, name: &str, home: &Node) -> Result<(), MergeError> {
    let claim = state.volume(name).map(|volume| &volume.body);
    let copy = copy_on(home, name);
    let (name, node) = (name.to_owned(), node_name(state, home.id));

    if let Some(volume) = state.volume(&name) {
        lifecycle::check(state, volume, Action::Merge, state.clock())?;
    }
    if let Some((holder, _)) = state.newer_copy(&name) {
        let node = node_name(state, holder.id);
        return Err(MergeError::Newer { name, node });
    }
    if home.status.state != NodeState::Ready {
        return Err(MergeError::NotReady { name, node });
    }

    let has_other_home = claim
        .and_then(|claim| claim.home)
        .is_some_and(|id| id != home.id);
    let Some(copy) = copy.filter(|_| !has_other_home) else {
        let has_data = state
            .distinct_copies(&name)
            .any(|(node, _)| node.id == home.id);
        let command = if has_data { "home" } else { "move" };
        return Err(MergeError::Elsewhere {
            name,
            node,
            command,
        });
    };
    if claim.is_some_and(|claim| claim.has_data && claim.epoch != copy.epoch) {
        return Err(MergeError::HomeLost { name });
    }
    Ok(())
}

fn check_source(state: &State, name: &str, source: NodeId) -> Result<(), MergeError> {
    let (name, node) = (name.to_owned(), node_name(state, source));
    if state
        .node(&source)
        .is_none_or(|node| node.status.state != NodeState::Ready)
    {
        return Err(MergeError::NotReady { name, node });
    }

    let staying = state.tasks_on(source).find(|task| {
        !task.status.state.is_terminal()
            && split::access(state, task, &name).is_some()
            && split::is_per_node(state, task)
    });
    match staying.map(|task| task.service_name.clone()) {
        Some(service) => Err(MergeError::PerNode {
            name,
            node,
            service,
        }),
        None => Ok(()),
    }
}

impl Merge {
    /// Returns the changes that gather the tasks. A volume without a record gets one with `new_id`.
    pub fn changes(&self, state: &State, new_id: VolumeId, now: Timestamp) -> Vec<Change> {
        if self.sources.is_empty() {
            return Vec::new();
        }

        let mut changes = Vec::new();
        let claim = state.volume(&self.name).map(|volume| &volume.body);
        let epoch = if let Some(claim) = claim.filter(|claim| claim.home.is_some()) {
            claim.epoch
        } else {
            let epoch = claim_epoch(state, &self.name, now);
            changes.push(Change::Volume(VolumeChange::Claim {
                id: new_id,
                name: self.name.clone(),
                previous: claim.map(|claim| claim.epoch),
                epoch,
                home: self.home,
                user: None,
            }));
            epoch
        };

        let (name, users) = (self.name.clone(), self.users.clone());
        changes.push(Change::Volume(VolumeChange::Select { name, epoch, users }));
        changes
    }
}

fn users(uses: &[Use<'_>]) -> Vec<(String, Slot)> {
    let users = uses.iter().filter_map(|used| match used.task.slot {
        TaskSlot::Slot(slot) => Some((used.task.service_name.clone(), slot)),
        TaskSlot::Node(_) => None,
    });
    users.collect()
}

/// Returns the change that replaces the tasks without a claim, after `changes` of `volume home` or
/// `volume release`. A new epoch replaces only the tasks that have a claim.
pub(crate) fn select_after(state: &State, name: &str, changes: &[Change]) -> Option<Change> {
    let claim = state.volume(name).map(|volume| &volume.body);
    let (home, epoch) = match changes.first() {
        Some(Change::Volume(VolumeChange::Claim { home, epoch, .. })) => (Some(*home), *epoch),
        Some(Change::Volume(VolumeChange::Release { .. })) => (None, claim?.last_epoch + 1),
        _ => (claim?.home, claim?.epoch),
    };

    let mut uses = split::uses_of(state, name);
    uses.retain(|used| {
        let has_claim = used
            .task
            .extensions
            .volumes
            .iter()
            .any(|claim| claim.name == name);
        let home = home.and_then(|home| state.node(&home));
        !has_claim
            && home.is_none_or(|home| home.id != used.node && Request::of(used.task).suits(home))
    });

    let (name, users) = (name.to_owned(), users(&uses));
    (!users.is_empty()).then_some(Change::Volume(VolumeChange::Select { name, epoch, users }))
}
