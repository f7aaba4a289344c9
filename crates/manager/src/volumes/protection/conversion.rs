//! Decides when a directory becomes an image.

use std::time::Duration;

use shoal_raft_store::{Change, State};
use shoal_types::{
    NodeId, TaskStatus, Timestamp,
    object::{Activity, FirstUse, OperationPhase, OperationSource, Task, Volume, VolumeOperation},
};

use crate::volumes::{
    copies::{outage, outdated::outdated, split},
    lifecycle::{self, Action, edited},
    mounts,
    nodes::{REPORT_TIMEOUT, copy_on, node_name},
    restore::operations::waiting_reason,
};

/// The delay after a failed conversion. Each attempt copies the volume, and may stop its tasks.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The next step for a directory that a task needs as an image.
#[derive(Debug)]
pub(crate) enum Conversion {
    Start(Box<Change>),
    Wait,
    RetryAt(Timestamp),
    /// The conversion for this task has failed, so its update must fail too.
    Reject,
}

/// Returns a step for each volume that keeps `task` from starting, with the reason.
///
/// The conversion starts only when a task needs it, so that the update which adds the protection
/// restarts the service once.
pub(crate) fn conversions(state: &State, task: &Task, now: Timestamp) -> Vec<(Conversion, String)> {
    let protected = mounts::protected(task).into_iter();
    let images = protected.filter(|(_, p)| p.is_image());
    images
        .filter_map(|(name, _)| conversion(state, task, state.volume(&name)?, now))
        .collect()
}

fn conversion(
    state: &State,
    task: &Task,
    volume: &Volume,
    now: Timestamp,
) -> Option<(Conversion, String)> {
    if is_arriving_as_directory(state, volume, now) {
        let reason = outage::moving(&volume.name, &node_name(state, volume.body.home?));
        return Some((
            Conversion::RetryAt(volume.body.since.after(REPORT_TIMEOUT)),
            reason,
        ));
    }

    let (name, home) = (&volume.name, directory_home(state, volume)?);
    if !lifecycle::permits(state, volume, Action::Convert) {
        let reason = match volume.activity() {
            Activity::Staging | Activity::Replacing | Activity::Missing => {
                waiting_reason(state, volume)
            }
            _ => outage::moving(name, &node_name(state, volume.destination()?)),
        };
        return Some((Conversion::Wait, reason));
    }

    let refusal =
        |reason: &str| format!("its volume {name} cannot be converted to btrfs: {reason}");
    if split::is_split(state, name) {
        let reason = format!("it has separate copies. To combine them: shoal volume merge {name}");
        return Some((Conversion::Wait, refusal(&reason)));
    }
    if let Some(outcome) = volume.extensions.outcome.as_deref()
        && let Some(error) = outcome.error.as_deref().filter(|_| outcome.is_conversion)
    {
        if state.task(&task.id).is_some() && task.meta.created_at <= outcome.at {
            return Some((Conversion::Reject, refusal(error)));
        }

        // A user who updates the service again has probably removed the cause.
        let update = state
            .service(&task.service)
            .and_then(|service| service.update.as_ref());
        let is_new_attempt = update.is_some_and(|update| update.started_at > outcome.at);
        let retry_at = outcome.at.after(RETRY_DELAY);
        if !is_new_attempt && (outcome.at..retry_at).contains(&now) {
            return Some((Conversion::RetryAt(retry_at), refusal(error)));
        }
    }

    let operation = VolumeOperation {
        epoch: volume.body.last_epoch + 1,
        previous_epoch: volume.body.epoch,
        node: home,
        source: OperationSource::Conversion,
        data_at: None,
        is_image: true,
        phase: OperationPhase::Staging,
        overridden: None,
    };
    let change = edited(volume, |volume| volume.begin_operation(operation));
    let reason = format!("its volume {name}{}", TaskStatus::CONVERTING);
    Some((Conversion::Start(Box::new(change)), reason))
}

/// Returns whether a directory has just moved, and its new home has not reported it yet.
fn is_arriving_as_directory(state: &State, volume: &Volume, now: Timestamp) -> bool {
    let body = &volume.body;
    let copies = state.volume_copies(&volume.name).map(|(_, copy)| copy);
    let newest = copies.max_by_key(|copy| copy.epoch);
    now.since(body.since) < REPORT_TIMEOUT
        && newest.is_some_and(|copy| {
            !copy.is_image && copy.epoch < body.epoch && body.supersedes(copy.epoch)
        })
}

/// Returns the volume's home, if that is up and reports the current data as a directory.
pub(super) fn directory_home(state: &State, volume: &Volume) -> Option<NodeId> {
    let home = volume.body.home?;
    let copy = copy_on(state.node(&home)?, &volume.name)?;
    let is_current = copy.epoch == volume.body.epoch || volume.body.first_use() != FirstUse::Refuse;

    let is_directory = is_current && !copy.is_image && !copy.has_options;
    (is_directory && outage::problem(state, home).is_none() && outdated(state, volume).is_none())
        .then_some(home)
}
