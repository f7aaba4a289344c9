//! The state machine of moves: when one starts, advances or is aborted.
//!
//! ```text
//! Queued ──► Copying ──► Stopping ──► Syncing ──► the target is the home
//!        here       transfer      here       transfer
//! ```
//! Any failure before the last step leaves the source as the home.
//!
//! A move is queued until neither node takes part in another one. The tasks keep running while the
//! target fetches their images and a first copy of the data, and stop only for the final pass. The
//! phase is stored, so a new leader repeats its transfer.
//!
//! A move is aborted if a transfer fails, either node is down, or the target is drained. A node
//! also refuses the final pass while another container uses the volume. An automatic move is
//! retried with backoff.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use shoal_raft_store::{State, VolumeChange};
use shoal_types::{
    NodeId, Timestamp,
    anonymous::generation,
    object::{Move, MoveFailure, MovePhase, Node, NodeState, Volume},
    spec::VolumePolicy,
};

use super::transfers::moves;
use crate::{
    schedule::NodeIndex,
    volumes::{
        copies::replication::has_replica,
        fence::writers::is_evicted,
        homes::retire::retire,
        lifecycle::{self, Action},
        mounts,
        nodes::{is_drained, is_local, node_name},
        sets::{self, linked::VolumeSet, members::is_grouped},
        users::{User, stranded_user},
    },
};

/// After this many failed moves, the volume counts as unable to move.
const ATTEMPTS: u32 = 3;
/// The delay after the first failed move. It doubles with each further failure.
const RETRY_DELAY: Duration = Duration::from_secs(4);
const MAX_RETRY_DELAY: Duration = Duration::from_mins(5);

/// The next step for a volume that is not moving.
#[derive(Debug)]
pub(crate) enum Step {
    Nothing,
    Propose(VolumeChange),
    /// A failed move is retried at this time.
    RetryAt(Timestamp),
    /// The volume should move and cannot. The reason continues the sentence "it cannot move: ".
    Blocked {
        reason: String,
        retry_at: Option<Timestamp>,
    },
}

/// Decides whether a volume must leave its home, or its record is obsolete.
pub(crate) fn settle(state: &State, index: &NodeIndex, volume: &Volume, now: Timestamp) -> Step {
    let mut group = sets::of_tasks(state, volume);
    group.users.extend(stranded_user(state, volume));
    if group.users.is_empty() {
        return retire(state, volume, now).map_or(Step::Nothing, Step::Propose);
    }
    let is_held = |v: &&Volume| is_grouped(state, v) || !lifecycle::permits(state, v, Action::Move);
    if group.volumes.iter().any(is_held) {
        return Step::Nothing;
    }

    let Some(home) = volume.body.home.and_then(|home| state.node(&home)) else {
        return Step::Nothing;
    };
    if home.status.state == NodeState::Down || !group.must_leave(home) || !is_local(home, volume) {
        return Step::Nothing;
    }
    let blocked = |reason: &str| Step::Blocked {
        reason: reason.to_owned(),
        retry_at: None,
    };
    if group.policy() == VolumePolicy::Stay {
        return blocked("its policy is stay");
    }
    group.volumes.retain(|volume| is_local(home, volume));
    let failed = group.last_failure().map(|failure| failure.to);
    let to = target(state, index, &group, home, failed);
    if let Some(step) = delay(state, &group, home, to.is_some(), now) {
        return step;
    }
    match to {
        Some(to) => start_move(state, &group, home.id, to).map_or(Step::Nothing, Step::Propose),
        None => blocked("no node both suits its tasks and has no other volume of that name"),
    }
}

/// Returns the change that starts a move which no user has requested, unless a volume is busy.
pub(crate) fn start_move(
    state: &State,
    set: &VolumeSet<'_>,
    from: NodeId,
    to: NodeId,
) -> Option<VolumeChange> {
    let may_move = |volume: &&Volume| lifecycle::permits(state, volume, Action::Move);
    set.volumes
        .iter()
        .all(may_move)
        .then(|| VolumeChange::StartMove {
            names: set.names(),
            moving: set.new_move(from, to, false),
        })
}

/// Returns the step to take instead of a move, if the last one failed too recently.
pub(crate) fn delay(
    state: &State,
    group: &VolumeSet<'_>,
    home: &Node,
    has_target: bool,
    now: Timestamp,
) -> Option<Step> {
    let failure = group.last_failure()?;
    if now >= retry_at(failure) || (has_target && skips_delay(state, group, home, failure)) {
        return None;
    }

    Some(if failure.attempts < ATTEMPTS {
        Step::RetryAt(retry_at(failure))
    } else {
        Step::Blocked {
            reason: failure.message.clone(),
            retry_at: Some(retry_at(failure)),
        }
    })
}

/// Returns whether the home's spec has changed since the failure, as for a drain, or the failed target is unavailable.
///
/// The next move then starts at once. A drained node keeps its tasks only during a move, so they would stop before any target
/// has their images.
fn skips_delay(state: &State, group: &VolumeSet<'_>, home: &Node, failure: &MoveFailure) -> bool {
    let mut volumes = group.volumes.iter();
    let target = state.node(&failure.to);
    volumes.all(|volume| volume.meta.version < home.meta.version)
        || target.is_none_or(|node| node.status.state == NodeState::Down || is_drained(node))
}

fn retry_at(failure: &MoveFailure) -> Timestamp {
    let earlier = failure.attempts.saturating_sub(1);
    let delay = shoal_backoff::delay(RETRY_DELAY, MAX_RETRY_DELAY, earlier);
    failure.at.after(delay)
}

/// Chooses the node to move to. The target of the last failed move ranks last.
fn target(
    state: &State,
    index: &NodeIndex,
    group: &VolumeSet<'_>,
    home: &Node,
    failed: Option<NodeId>,
) -> Option<NodeId> {
    // The index does not count the tasks that will follow other moves.
    let mut arriving: BTreeMap<NodeId, usize> = BTreeMap::new();
    for moving in moves(state).keys() {
        *arriving.entry(moving.to).or_default() += 1;
    }
    let best = |users: Vec<&User<'_>>| {
        let service = users.first()?.service.id;
        let suitable = index.nodes().filter(|info| {
            let mut users = users.iter();
            info.node.id != home.id
                && group.conflict_on(&info.node).is_none()
                && users.all(|user| user.request.rejected_by(index, info).is_none())
        });
        suitable.map(|info| info.node.id).min_by_key(|node| {
            let arriving = arriving.get(node).copied().unwrap_or(0);
            (
                index.sick_nodes().contains(node),
                Some(*node) == failed,
                !group
                    .volumes
                    .iter()
                    .any(|volume| has_replica(volume, *node)),
                arriving,
                index.rank(service, *node, 0),
            )
        })
    };
    best(group.users.iter().collect()).or_else(|| {
        // A job that is bound to the drained node, such as a backup, must not hold back the other users.
        let users = group.users.iter();
        let services = users.filter(|user| is_drained(home) && !user.service.spec.mode.is_job());
        best(services.collect())
    })
}

/// Returns the steps of the moves in progress that need no transfer.
pub(crate) fn advance_moves(state: &State) -> Vec<VolumeChange> {
    let moves = moves(state);
    let active = moves.keys().filter(|m| m.phase != MovePhase::Queued);
    let mut busy: BTreeSet<NodeId> = active.flat_map(|m| [m.from, m.to]).collect();
    let mut changes = Vec::new();
    for (moving, volumes) in moves {
        let names: Vec<String> = volumes.iter().map(|volume| volume.name.clone()).collect();
        let error = obstacle(state, moving);
        if error.is_some() || is_obsolete(state, moving, &volumes) {
            changes.push(VolumeChange::AbortMove {
                names,
                moving,
                error,
            });
            continue;
        }
        let phase = match moving.phase {
            MovePhase::Queued if !busy.contains(&moving.from) && !busy.contains(&moving.to) => {
                busy.extend([moving.from, moving.to]);
                MovePhase::Copying
            }
            MovePhase::Stopping if have_stopped(state, moving, &names) => MovePhase::Syncing,
            _waiting => continue,
        };
        changes.push(VolumeChange::AdvanceMove {
            names,
            moving,
            phase,
        });
    }
    changes
}

/// Returns why the move cannot go on.
fn obstacle(state: &State, moving: Move) -> Option<String> {
    [moving.from, moving.to].into_iter().find_map(|id| {
        let problem = match state.node(&id) {
            None => "was removed",
            Some(node) if node.status.state == NodeState::Down => "is down",
            Some(node) if id == moving.to && is_drained(node) => "is drained",
            Some(_) => return None,
        };
        Some(format!("node {} {problem}", node_name(state, id)))
    })
}

/// Returns whether the cause of an automatic move is gone, and no task has been stopped for it yet.
fn is_obsolete(state: &State, moving: Move, volumes: &[&Volume]) -> bool {
    let is_needed = |home: &Node| {
        let mut groups = volumes.iter().map(|volume| sets::of_tasks(state, volume));
        groups.any(|group| group.must_leave(home))
    };
    !moving.is_requested
        && moving.phase <= MovePhase::Copying
        && !volumes.iter().any(|volume| is_grouped(state, volume))
        && volumes
            .iter()
            .all(|volume| generation(&volume.name).is_none())
        && !state.node(&moving.from).is_some_and(|home| is_needed(home))
}

/// Returns whether both nodes have reported the end of every task that the move stops. The nodes
/// themselves refuse the final pass while any other container uses the volume.
fn have_stopped(state: &State, moving: Move, names: &[String]) -> bool {
    let tasks = state.tasks_on(moving.from).chain(state.tasks_on(moving.to));
    let mut using = tasks.filter(|task| {
        let mut mounted = mounts::used(task).chain(mounts::shared_names(task));
        !task.status.state.is_terminal() && mounted.any(|name| names.contains(&name))
    });
    using.all(|task| task.desired.wants_run() && !is_evicted(state, task))
}
