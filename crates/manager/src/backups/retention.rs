//! Selects the backups that a repository no longer needs.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::tz::Offset;
use shoal_types::{
    ClusterId, Timestamp, object::CLUSTER_BACKUP, spec::Retention, wire::backup::Backup,
};

use super::{
    run_id,
    subject::{CLOCK_TOLERANCE, Subject},
};

/// How long every backup is kept, so that there is time to notice an accident.
const RECENT: Duration = Duration::from_hours(48);
/// Beyond this many recent backups, only one of each [`RECENT_STEP`] is kept. A list is limited,
/// and must also have room for the parts of as many points, and for the older backups.
const MAX_RECENT: usize = 1000;
const RECENT_STEP: i64 = HOUR / 6;
/// How long a requested backup, and the last one before a restore or failover, is kept at least.
const GRACE: Duration = Duration::from_hours(7 * 24);
/// Each change of the cluster causes a backup, which must not replace the one before the change.
const RECENT_OF_CLUSTER: usize = 10;
const HOUR: i64 = 3_600_000_000_000;

/// Returns the IDs of the backups to remove, or `None` if the last backup is not in the repository.
/// `points` has the runs whose restore points exist. Their volumes' backups stay as long as they do.
pub(super) fn expired(
    subject: &Subject<'_>,
    cluster: ClusterId,
    backups: &[Backup],
    points: &BTreeSet<String>,
    now: Timestamp,
) -> Option<Vec<String>> {
    let last = subject.last()?;
    backups.iter().find(|backup| backup.id == last.id)?;
    if subject.keep.all {
        return Some(Vec::new());
    }

    // Backups from a clock that was ahead would fill all periods, and displace the real ones.
    let mut own: Vec<&Backup> = backups
        .iter()
        .filter(|backup| backup.cluster == cluster && backup.epoch >= subject.first_epoch())
        .filter(|backup| backup.time <= now.after(CLOCK_TOLERANCE))
        .collect();
    own.sort_by_key(|backup| Reverse(backup.time));

    let mut kept = of_periods(subject.keep, &own, points);
    kept.insert(&last.id);
    kept.extend(subject.record.verified.iter().map(|backup| &backup.id));
    kept.extend(subject.shrinkage.map(|loss| &loss.before.id));
    for loss in subject
        .members()
        .iter()
        .filter_map(|member| member.shrinkage)
    {
        let before = own
            .iter()
            .find(|point| point.time < loss.at && run_id::is_complete(&point.run));
        kept.extend(before.map(|point| &point.id));
    }

    let (mut epochs, mut steps, mut expired) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for (index, backup) in own.iter().enumerate() {
        let has_room = steps.insert(backup.time.0 / RECENT_STEP) || index < MAX_RECENT;
        let is_special = epochs.insert(backup.epoch) || run_id::is_requested(&backup.run);
        let age = now.since(backup.time);
        let is_kept = kept.contains(&backup.id)
            || points.contains(&backup.run)
            || (has_room && age < RECENT)
            || (is_special && age < GRACE)
            || (subject.name == CLUSTER_BACKUP && index < RECENT_OF_CLUSTER);

        if !is_kept {
            expired.push(backup.id.clone());
        }
    }
    Some(expired)
}

/// Returns the best backup of each of the last periods. A period with only requested backups or
/// incomplete points takes no scheduled backup's place.
fn of_periods<'a>(
    keep: Retention,
    backups: &[&'a Backup],
    points: &BTreeSet<String>,
) -> BTreeSet<&'a String> {
    let quality = |backup: &Backup| {
        (
            run_id::is_complete(&backup.run),
            !run_id::is_requested(&backup.run),
        )
    };
    let mut ranked = backups.to_vec();
    ranked.sort_by_key(|backup| (quality(backup), points.contains(&backup.run), backup.time));

    let mut rules =
        [keep.hourly, keep.daily, keep.weekly, keep.monthly].map(|count| (count, BTreeMap::new()));
    for backup in ranked {
        for ((_, best), period) in rules.iter_mut().zip(periods(backup.time)) {
            best.insert(period, backup);
        }
    }

    let mut kept = BTreeSet::new();
    for (count, best) in rules {
        let newest = best.values().rev().copied();
        let regular = newest
            .clone()
            .filter(|backup| quality(backup) == (true, true));
        let selected = newest.zip(0..count).chain(regular.zip(0..count));
        kept.extend(selected.map(|(backup, _)| &backup.id));
    }
    kept
}

/// Returns the numbers of the hour, day, week and month, in UTC. Weeks start on Monday.
fn periods(time: Timestamp) -> [i64; 4] {
    let hour = time.0.div_euclid(HOUR);
    let day = hour.div_euclid(24);
    let instant = jiff::Timestamp::from_nanosecond(time.0.into()).unwrap_or_default();
    let date = Offset::UTC.to_datetime(instant);
    let month = i64::from(date.year()) * 12 + i64::from(date.month());

    // Day 0 was a Thursday.
    [hour, day, (day + 3).div_euclid(7), month]
}
