//! Selects the backups that a repository no longer needs.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use jiff::tz::Offset;
use shoal_types::{ClusterId, Timestamp, wire::backup::Backup};

use super::subject::{CLOCK_TOLERANCE, Subject};

/// How long a requested backup, and the last one before a restore or failover, is kept at least.
const GRACE: Duration = Duration::from_hours(7 * 24);
/// Each change of the cluster causes a backup, which must not replace the one before the change.
const RECENT_OF_CLUSTER: usize = 10;
const HOUR: i64 = 3_600_000_000_000;

/// Returns the IDs of the backups to remove, or `None` if the last backup is not in the repository.
pub(super) fn expired(
    subject: &Subject<'_>,
    cluster: ClusterId,
    backups: &[Backup],
    now: Timestamp,
) -> Option<Vec<String>> {
    let last = subject.last()?;
    backups.iter().find(|backup| backup.id == last.id)?;
    let keep = subject.keep;
    if keep.all {
        return Some(Vec::new());
    }

    // Backups from a clock that was ahead would fill all periods, and displace the real ones.
    let mut own: Vec<&Backup> = backups
        .iter()
        .filter(|backup| backup.cluster == cluster && backup.epoch >= subject.first_epoch())
        .filter(|backup| backup.time <= now.after(CLOCK_TOLERANCE))
        .collect();
    own.sort_by_key(|backup| Reverse(backup.time));

    let counts = [keep.hourly, keep.daily, keep.weekly, keep.monthly];
    let mut rules = counts.map(|count| (count, None::<i64>));
    let mut epochs = BTreeSet::new();
    let verified = subject.record.verified.as_ref();
    let mut expired = Vec::new();
    for (index, backup) in own.into_iter().enumerate() {
        let is_special = epochs.insert(backup.epoch) || super::run_id::is_requested(&backup.run);
        let mut is_kept = backup.id == last.id
            || verified.is_some_and(|verified| verified.id == backup.id)
            || (is_special && now.since(backup.time) < GRACE)
            || (subject.volume.is_none() && index < RECENT_OF_CLUSTER);

        for ((remaining, previous), period) in rules.iter_mut().zip(periods(backup.time)) {
            if *remaining > 0 && previous.replace(period) != Some(period) {
                *remaining -= 1;
                is_kept = true;
            }
        }

        if !is_kept {
            expired.push(backup.id.clone());
        }
    }
    Some(expired)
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
