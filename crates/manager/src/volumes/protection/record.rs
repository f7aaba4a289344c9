//! Derives a volume's protection from its mounts.

use std::cmp::Reverse;

use shoal_raft_store::{Change, State};
use shoal_types::{
    object::{Service, Volume},
    spec::{Protect, Retention},
};

use super::{
    conversion::directory_home,
    strength::{cluster_retention, extended, strongest},
};
use crate::volumes::{
    lifecycle::edited,
    mounts::{self, next_task},
    nodes::has_image,
};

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

    let protect = request
        .map(|request| request.applied_to(state, kept))
        .or(kept);
    let version = request.map_or(0, |request| request.version);
    let has_changed = was_abandoned || protect != recorded || version > extensions.protect_version;
    has_changed.then(|| {
        edited(volume, |volume| {
            volume.extensions.protect = protect.map(Box::new);
            volume.extensions.protect_version = version.max(extensions.protect_version);
            if was_abandoned {
                volume.extensions.outcome = None;
            }
        })
    })
}

/// Returns the protection that the volume's services will have given it, if they request any.
pub(super) fn requested_protection(state: &State, volume: &Volume) -> Option<Protect> {
    let recorded = volume.extensions.protect.as_deref().copied();
    Some(Request::of(state, volume)?.applied_to(state, recorded))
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
    fn applied_to(self, state: &State, kept: Option<Protect>) -> Protect {
        match kept {
            Some(kept) if !self.may_weaken => strongest(state, self.protect, kept),
            _ => self.protect,
        }
    }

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
pub(crate) fn changes_request(service: &Service, volume: &Volume) -> bool {
    let slot = volume.body.users.get(&service.spec.name);
    let (Some(previous), Some(slot)) = (&service.previous, slot) else {
        return true;
    };

    let mut task = next_task(service, *slot);
    let current = mounts::protected(&task).remove(&volume.name);
    task.spec.clone_from(&previous.spec.task);
    mounts::protected(&task).remove(&volume.name) != current
}
