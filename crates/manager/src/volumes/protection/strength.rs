//! Compares and combines the protections that are requested for one volume.

use std::time::Duration;

use shoal_raft_store::State;
use shoal_types::{
    Timestamp,
    spec::{BackupTimes, Protect, Retention, Schedule},
};

const HOUR: Duration = Duration::from_hours(1);

/// Returns `own` with each option that is stronger in `other`. Neither kind of failover is
/// stronger, because an automatic one can lose writes.
pub(crate) fn strongest(state: &State, mut own: Protect, other: Protect) -> Protect {
    if !retention(state, own.keep).covers(&retention(state, other.keep)) {
        let (shorter, longer) = (retention(state, own.keep), retention(state, other.keep));
        own.keep = if longer.covers(&shorter) {
            other.keep
        } else {
            extended(shorter, longer)
        };
    }
    if own.backup != other.backup && longest_gap(other.backup) < longest_gap(own.backup) {
        own.backup = other.backup;
    }
    if other.is_image() {
        own.engine = other.engine;
    }

    // Without replicas, the intervals are defaults that nobody has chosen.
    if other.copies > 1 {
        if own.copies == 1 {
            (own.every, own.max_loss) = (other.every, other.max_loss);
        }
        own.copies = own.copies.max(other.copies);
        own.every = own.every.min(other.every);
        own.max_loss = own.max_loss.min(other.max_loss);
    }
    own
}

/// Returns the name of an option that is weaker in `wanted` than in `current`.
pub(crate) fn weaker_option(
    state: &State,
    wanted: Protect,
    current: Protect,
) -> Option<&'static str> {
    let both = strongest(state, wanted, current);
    let options = [
        ("engine", both.engine != wanted.engine),
        ("keep", both.keep != wanted.keep),
        ("backup", both.backup != wanted.backup),
        ("copies", both.copies != wanted.copies),
        ("every", both.every != wanted.every),
        ("max-loss", both.max_loss != wanted.max_loss),
    ];
    options
        .into_iter()
        .find_map(|(name, is_weaker)| is_weaker.then_some(name))
}

/// Returns the longest time between two backups.
fn longest_gap(times: BackupTimes) -> Duration {
    let schedule = match times {
        BackupTimes::Off => return Duration::MAX,
        BackupTimes::Hourly => return HOUR,
        BackupTimes::Daily => return HOUR * 24,
        BackupTimes::At(times) => Schedule::new(times),
    };

    // All days with backups have the same times, so samples suffice after the first two days.
    let (mut at, mut longest) = (Timestamp::EPOCH, Duration::ZERO);
    while at.since(Timestamp::EPOCH) < HOUR * 24 * 366 {
        let Some(next) = schedule.next_after(at) else {
            return Duration::MAX;
        };
        longest = longest.max(next.since(at));
        at = if at.since(Timestamp::EPOCH) < HOUR * 48 {
            next.max(at.after(Duration::from_mins(1)))
        } else {
            next.max(at.after(HOUR * 12))
        };
    }
    longest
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

pub(super) fn cluster_retention(state: &State) -> Retention {
    let keep = state.backup_config().map(|config| config.body.keep);
    keep.unwrap_or_default()
}

pub(crate) fn extended(own: Retention, common: Retention) -> Retention {
    Retention {
        all: own.all,
        hourly: own.hourly.max(common.hourly),
        daily: own.daily.max(common.daily),
        weekly: own.weekly.max(common.weekly),
        monthly: own.monthly.max(common.monthly),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(option: &str) -> Protect {
        let (key, value) = option.split_once('=').unwrap();
        let labels = [(format!("shoal.protect.{key}"), value.to_owned())].into();
        Protect::from_labels(&labels).unwrap().unwrap()
    }

    #[test]
    fn each_option_has_a_stronger_direction() {
        let state = State::default();
        for (option, weak, strong) in [
            ("engine", "directory", "btrfs"),
            ("keep", "1 daily", "2 daily"),
            ("keep", "1000 monthly", "all"),
            ("backup", "off", "@yearly"),
            ("backup", "0 3 * * 1-6", "daily"),
            ("backup", "* * 1-30 * *", "hourly"),
            ("backup", "* 3 * * *", "0 */6 * * *"),
            ("backup", "30 * * * *", "*/30 * * * *"),
            ("copies", "1", "3"),
            ("every", "1h", "5m"),
            ("max-loss", "1h", "30s"),
        ] {
            let [weak, strong] = [weak, strong].map(|value| parse(&format!("{option}={value}")));
            assert_eq!(
                weaker_option(&state, weak, strong),
                Some(option),
                "{weak:?}"
            );
            assert_eq!(weaker_option(&state, strong, weak), None, "{weak:?}");
            assert_eq!(strongest(&state, weak, strong), strong);
        }
    }

    #[test]
    fn two_retentions_combine_their_periods() {
        let both = strongest(
            &State::default(),
            parse("keep=9 daily"),
            parse("keep=2 weekly"),
        );
        assert_eq!(both, parse("keep=9 daily, 2 weekly"));
    }
}
