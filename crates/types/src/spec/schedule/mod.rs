//! The schedule of a job: the times at which it runs.

mod cron;
#[cfg(test)]
mod tests;

use std::{str::FromStr, time::Duration};

use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};

pub use self::cron::{Cron, ScheduleError};
use crate::{Timestamp, units};

/// When a job runs, and how late, overlapping and long runs are handled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub times: Times,
    pub zone: Zone,
    pub overlap: Overlap,
    /// The longest delay with which a run still starts.
    pub late: Duration,
    /// The time after which a run is stopped.
    pub timeout: Option<Duration>,
}

/// The times of a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Times {
    Cron(Cron),
    /// Every multiple of this many seconds since the Unix epoch.
    Every(u32),
}

/// The action to take when a run is due while the previous one is active.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overlap {
    #[default]
    Skip,
    Replace,
}

/// A time zone: a name such as `Europe/Berlin`, or a POSIX rule. The default is UTC.
///
/// A name is looked up each time that it is used, so a job follows every change of the zone's
/// offset. Only the leader does that, and `apply` merely compares zones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zone(String);

impl Zone {
    /// Parses a rule such as `CET-1CEST,M3.5.0,M10.5.0/3`.
    pub fn from_rule(rule: &str) -> Option<Self> {
        TimeZone::posix(rule).is_ok().then(|| Self(rule.to_owned()))
    }

    /// Returns the zone with this name in the time zone database.
    pub fn named(name: &str) -> Option<Self> {
        Some(Self(TimeZone::get(name).ok()?.iana_name()?.to_owned()))
    }

    fn time_zone(&self) -> Option<TimeZone> {
        match self.0.as_str() {
            "" => Some(TimeZone::UTC),
            text => TimeZone::posix(text).or_else(|_| TimeZone::get(text)).ok(),
        }
    }
}

impl FromStr for Times {
    type Err = ScheduleError;

    fn from_str(text: &str) -> Result<Self, ScheduleError> {
        const MAX_SECONDS: u32 = 365 * 24 * 3600;
        let Some(interval) = text.trim().strip_prefix("@every") else {
            return text.parse().map(Self::Cron);
        };
        units::interval(interval.trim())
            .filter(|interval| interval.subsec_nanos() == 0)
            .and_then(|interval| u32::try_from(interval.as_secs()).ok())
            .filter(|seconds| (1..=MAX_SECONDS).contains(seconds))
            .map(Self::Every)
            .ok_or(ScheduleError::Interval)
    }
}

impl Schedule {
    /// Returns a schedule in UTC with the default options.
    pub fn new(times: Times) -> Self {
        Self {
            times,
            zone: Zone::default(),
            overlap: Overlap::default(),
            late: Duration::from_hours(1),
            timeout: None,
        }
    }

    /// Returns the first scheduled time that is later than `after`.
    pub fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        match self.times {
            Times::Every(seconds) => {
                let interval = Timestamp::from_unix(seconds.into(), 0).0;
                let count = after.0.checked_div_euclid(interval)?;
                (count + 1).checked_mul(interval).map(Timestamp)
            }
            Times::Cron(cron) => {
                let after = jiff::Timestamp::from_nanosecond(after.0.into()).ok()?;
                let next = cron.next_after(after, &self.zone.time_zone()?)?;
                i64::try_from(next.as_nanosecond()).ok().map(Timestamp)
            }
        }
    }

    /// Returns the last scheduled time that is later than `after` and not later than `until`.
    pub fn last_between(&self, after: Timestamp, mut until: Timestamp) -> Option<Timestamp> {
        let first_between = |after: Timestamp, until: Timestamp| {
            self.next_after(after).filter(|next| *next <= until)
        };
        let mut last = first_between(after, until)?;
        // A binary search, because the range may contain millions of times.
        while let Some(next) = first_between(last, until) {
            let middle = next.after(until.since(next) / 2);
            if let Some(later) = first_between(middle, until) {
                last = later;
            } else {
                (last, until) = (next, middle);
            }
        }
        Some(last)
    }
}
