//! Derives a volume's protection from its mounts, and decides when a directory becomes an image.

use std::time::Duration;

use shoal_raft_store::{Change, State};
use shoal_types::{
    NodeId, TaskStatus, Timestamp,
    format::FeatureLevel,
    object::{FirstUse, OperationPhase, OperationSource, Task, Volume, VolumeOperation},
    spec::{Protect, Retention},
};

use super::{
    group::{copy_on, next_task, node_name},
    mounts,
    operations::{begin, edited, waiting_reason},
    outage, restore, split,
};

/// The delay after a failed conversion. Each attempt copies the volume, and may stop its tasks.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Returns the change that brings the protection in the volume's record up to date.
pub(crate) fn record(state: &State, volume: &Volume) -> Option<Change> {
    let extensions = &volume.extensions;
    let recorded = extensions.protect.as_deref().copied();
    let requested = requested(state, volume);

    // Protection outlasts its labels, unless they were rolled back after a failed conversion.
    let outcome = extensions.outcome.as_deref();
    let was_abandoned = requested.is_none_or(|protect| !protect.is_image())
        && extensions.operation.is_none()
        && outcome.is_some_and(|outcome| outcome.is_conversion && outcome.error.is_some());
    if was_abandoned {
        let remaining = requested.or_else(|| retention_only(state, recorded?.keep));
        return Some(edited(volume, |volume| {
            volume.extensions.protect = remaining.map(Box::new);
            volume.extensions.outcome = None;
        }));
    }

    // Without its labels, a volume that a user has removed returns as a directory.
    let reduced = recorded
        .filter(|old| old.is_image() && extensions.operation.is_none())
        .filter(|_| directory_home(state, volume).is_some())
        .map(|old| Protect {
            keep: old.keep,
            ..Protect::directory()
        });
    let requested = requested
        .or(reduced)
        .filter(|requested| Some(*requested) != recorded)?;
    let change = edited(volume, |v| v.extensions.protect = Some(Box::new(requested)));
    state.supports(FeatureLevel::STORAGE).then_some(change)
}

/// Returns the protection that preserves the backups of `own`, unless the cluster's retention does.
/// A deploy token can remove labels, which must not expire backups.
fn retention_only(state: &State, own: Retention) -> Option<Protect> {
    let common = cluster_retention(state);
    (!common.covers(&own)).then(|| Protect {
        keep: extended(own, common),
        ..Protect::directory()
    })
}

/// Returns the retention of a protected volume. The default includes the cluster's, so that adding
/// `x-protect: true` expires no backup.
pub(crate) fn retention(state: &State, own: Retention) -> Retention {
    if own == Retention::default() {
        extended(own, cluster_retention(state))
    } else {
        own
    }
}

fn cluster_retention(state: &State) -> Retention {
    let keep = state.backup_config().map(|config| config.body.keep);
    keep.unwrap_or_default()
}

fn extended(own: Retention, common: Retention) -> Retention {
    Retention {
        all: own.all,
        hourly: own.hourly.max(common.hourly),
        daily: own.daily.max(common.daily),
        weekly: own.weekly.max(common.weekly),
        monthly: own.monthly.max(common.monthly),
    }
}

/// Returns the protection in the newest spec that has any for the volume.
fn requested(state: &State, volume: &Volume) -> Option<Protect> {
    let requests = volume.body.users.iter().filter_map(|(name, slot)| {
        let service = state.service_named(name)?;
        if !mounts::requests_protection(&service.spec.task) {
            return None;
        }

        let protect = mounts::protected(&next_task(service, *slot)).remove(&volume.name)?;
        // A job that has run keeps its spec when the deployment is rolled back.
        Some(((!service.spec.mode.is_job(), service.spec_version), protect))
    });
    Some(requests.max_by_key(|(rank, _)| *rank)?.1)
}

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
    let images = protected.filter(|(_, p)| p.is_image() && state.supports(FeatureLevel::STORAGE));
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
    let (name, home) = (&volume.name, directory_home(state, volume)?);
    if volume.extensions.operation.is_some() {
        return Some((Conversion::Wait, waiting_reason(state, volume)));
    }
    if let Some(moving) = volume.body.moving {
        let reason = outage::moving(name, &node_name(state, moving.to));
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
        let retry_at = outcome.at.after(RETRY_DELAY);
        if (outcome.at..retry_at).contains(&now) {
            return Some((Conversion::RetryAt(retry_at), refusal(error)));
        }
    }

    let operation = VolumeOperation {
        epoch: volume.body.last_epoch + 1,
        previous_epoch: volume.body.epoch,
        node: home,
        source: OperationSource::Conversion,
        is_image: true,
        phase: OperationPhase::Staging,
    };
    let change = edited(volume, |volume| begin(volume, operation));
    let reason = format!("its volume {name}{}", TaskStatus::CONVERTING);
    Some((Conversion::Start(Box::new(change)), reason))
}

/// Returns the volume's home, if that is up and reports the current data as a directory.
fn directory_home(state: &State, volume: &Volume) -> Option<NodeId> {
    let home = volume.body.home?;
    let copy = copy_on(state.node(&home)?, &volume.name)?;
    let is_current = copy.epoch == volume.body.epoch || volume.body.first_use() != FirstUse::Refuse;

    let is_directory = is_current && !copy.is_image && !copy.has_options;
    (is_directory
        && outage::problem(state, home).is_none()
        && restore::outdated(state, volume).is_none())
    .then_some(home)
}
