//! Checks the protection of volumes. A stolen token must not be able to expire their backups.

use std::time::Duration;

use shoal_raft_store::State;
use shoal_types::{
    Timestamp,
    spec::{BackupTimes, Mount, MountKind, Protect, Schedule},
};

use super::{
    mounts::{FIELD, in_first_slot},
    rules::{Checked, Confinement, has_prefix},
};
use crate::volumes::protection::retention;

const FIX: &str = "an administrator must deploy this change first";
const DAY: Duration = Duration::from_hours(24);

impl Confinement<'_> {
    pub(super) fn protection(self, state: &State, mount: &Mount) -> Checked {
        let (MountKind::Volume { name, .. }, Some(wanted)) =
            (&mount.kind, Protect::of_mount(&mount.kind))
        else {
            return Ok(());
        };

        let is_own = has_prefix(name, self.stack) && !self.has_longer_prefix(state, name);
        for current in current_policies(state, name) {
            let action = if !is_own && wanted != current {
                "change the protection of the external volume"
            } else if !retention(state, wanted.keep).covers(&retention(state, current.keep)) {
                "keep fewer backups of volume"
            } else if ![wanted.backup, BackupTimes::Off].contains(&current.backup)
                && !is_daily(wanted.backup, state.clock())
            {
                "stop the daily backups of volume"
            } else {
                continue;
            };
            return Err(self.refusal(FIELD, format_args!("{action} {name}"), FIX));
        }
        Ok(())
    }
}

/// Returns whether each day of the year after `now` has a backup.
fn is_daily(times: BackupTimes, now: Timestamp) -> bool {
    let BackupTimes::At(times) = times else {
        return times != BackupTimes::Off;
    };
    let schedule = Schedule::new(times);
    (0..366_u32).map(|n| now.after(DAY * n)).all(|start| {
        let next = schedule.next_after(start);
        next.is_some_and(|next| next.since(start) <= DAY)
    })
}

/// Returns the policies of all volumes that `name` may expand to. The result is never empty,
/// because a volume without a record may still have backups.
fn current_policies(state: &State, name: &str) -> Vec<Protect> {
    // A cluster that keeps all backups does so regardless of a volume's retention.
    let keep = state.backup_config().map(|config| config.body.keep);
    let unprotected = Protect {
        keep: keep.filter(|keep| !keep.all).unwrap_or_default(),
        ..Protect::directory()
    };

    let without_digits = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
    let expanded = in_first_slot(name).filter(|expanded| expanded != name);
    let pattern = expanded.as_deref().map(without_digits);
    let mut policies: Vec<Protect> = state
        .volumes()
        .filter(|volume| volume.name == name || pattern == Some(without_digits(&volume.name)))
        .map(|volume| volume.extensions.protect.as_deref().copied())
        .map(|protect| protect.unwrap_or(unprotected))
        .collect();

    if policies.is_empty() {
        // A service has no record of its volume until its first task is assigned.
        let mounts = state.services().flat_map(|s| &s.spec.task.container.mounts);
        let stored = mounts
            .filter(|m| matches!(&m.kind, MountKind::Volume { name: other, .. } if other == name))
            .find_map(|mount| Protect::of_mount(&mount.kind));
        policies.push(stored.unwrap_or(unprotected));
    }
    policies
}
