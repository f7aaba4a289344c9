//! Derives a volume's protection from its mounts, and decides when a directory becomes an image.

use std::{cmp::Reverse, time::Duration};

use shoal_raft_store::{Change, State};
use shoal_types::{
    NodeId, TaskStatus, Timestamp,
    format::FeatureLevel,
    object::{FirstUse, OperationPhase, OperationSource, Service, Task, Volume, VolumeOperation},
    spec::{Protect, Retention},
};

use super::{
    group::{copy_on, next_task, node_name},
    mounts,
    operations::{begin, edited, waiting_reason},
    outage,
    protection_notes::has_image,
    restore, split,
    strength::strongest,
};

/// The delay after a failed conversion. Each attempt copies the volume, and may stop its tasks.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Returns the change that brings the protection in the volume's record up to date.
pub(crate) fn record(state: &State, volume: &Volume) -> Option<Change> {
    let extensions = &volume.extensions;
    let recorded = extensions.protect.as_deref().copied();
    let request = Request::of(state, volume);
    let wants_image = request.is_some_and(|request| request.protect.is_image());

    // A conversion may never end, so a directory keeps its options until then.
    if let (Some(request), Some(old)) = (request, recorded)
        && wants_image
        && !old.is_image()
        && !has_image(state, &volume.name)
    {
        let keep = strongest(state, old, request.protect).keep;
        let protect = Some(Box::new(Protect { keep, ..old }));
        return (keep != old.keep).then(|| edited(volume, |v| v.extensions.protect = protect));
    }

    let is_settled = !wants_image && extensions.operation.is_none();

    // Protection outlasts its labels, unless they were rolled back after a failed conversion.
    let outcome = extensions.outcome.as_deref();
    let was_abandoned = is_settled
        && outcome.is_some_and(|outcome| outcome.is_conversion && outcome.error.is_some());
    // Without its labels, a volume that a user has removed returns as a directory.
    let lacks_image = |old: Protect| {
        old.is_image() && (was_abandoned || (is_settled && directory_home(state, volume).is_some()))
    };
    let kept = match recorded {
        Some(old) if was_abandoned && old.is_image() && request.is_none() => {
            retention_only(state, old.keep)
        }
        Some(old) if lacks_image(old) => Some(Protect {
            keep: old.keep,
            ..request.map_or_else(Protect::directory, |request| request.protect)
        }),
        other => other,
    };

    let protect = match (request, kept) {
        (Some(request), Some(kept)) if !request.may_weaken => {
            Some(strongest(state, request.protect, kept))
        }
        (Some(request), _) => Some(request.protect),
        (None, _) => kept,
    };
    let version = request.map_or(0, |request| request.version);
    let has_changed = was_abandoned || protect != recorded || version > extensions.protect_version;
    (has_changed && state.supports(FeatureLevel::STORAGE)).then(|| {
        edited(volume, |volume| {
            volume.extensions.protect = protect.map(Box::new);
            volume.extensions.protect_version = version.max(extensions.protect_version);
            if was_abandoned {
                volume.extensions.outcome = None;
            }
        })
    })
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

pub(super) fn extended(own: Retention, common: Retention) -> Retention {
    Retention {
        all: own.all,
        hourly: own.hourly.max(common.hourly),
        daily: own.daily.max(common.daily),
        weekly: own.weekly.max(common.weekly),
        monthly: own.monthly.max(common.monthly),
    }
}

/// What a volume's services request together.
#[derive(Clone, Copy)]
struct Request {
    /// The strongest value of each option.
    protect: Protect,
    /// The version of the newest spec.
    version: u64,
    /// An administrator has just changed the options. Removals and rollbacks do not count,
    /// because a deploy token can cause them.
    may_weaken: bool,
}

impl Request {
    fn of(state: &State, volume: &Volume) -> Option<Self> {
        let requests = volume.body.users.iter().filter_map(|(name, slot)| {
            let service = state.service_named(name)?;
            if !mounts::requests_protection(&service.spec.task) {
                return None;
            }

            let protect = mounts::protected(&next_task(service, *slot)).remove(&volume.name)?;
            Some((service, protect))
        });
        let mut requests: Vec<_> = requests.collect();
        requests.sort_by_key(|(service, _)| Reverse(service.spec_version));
        let version = requests.first()?.0.spec_version.0;

        // A job that has run keeps its spec when the deployment is rolled back.
        if requests.iter().any(|(s, _)| !s.spec.mode.is_job()) {
            requests.retain(|(service, _)| !service.spec.mode.is_job());
        }

        // A recovered record has no version, and its services are not new.
        let (newest, known) = (requests.first()?.0, volume.extensions.protect_version);
        let is_new = known != 0 && newest.spec_version.0 > known;
        let all = requests.iter().map(|(_, protect)| *protect);
        Some(Self {
            protect: all.reduce(|own, other| strongest(state, own, other))?,
            version,
            may_weaken: is_new
                && changes_request(newest, volume)
                && !newest.spec.extensions.keeps_protection,
        })
    }
}

/// Returns whether the service's last update changed what it requests for the volume. Scaling a
/// service must not apply the weaker options that a token has left in it.
pub(super) fn changes_request(service: &Service, volume: &Volume) -> bool {
    let slot = volume.body.users.get(&service.spec.name);
    let (Some(previous), Some(slot)) = (&service.previous, slot) else {
        return true;
    };

    let mut task = next_task(service, *slot);
    let current = mounts::protected(&task).remove(&volume.name);
    task.spec.clone_from(&previous.spec.task);
    mounts::protected(&task).remove(&volume.name) != current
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
