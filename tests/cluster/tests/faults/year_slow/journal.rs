//! What has happened: counts, the times of faults, and violations.

use std::{
    collections::BTreeMap,
    sync::Mutex,
    time::{Duration, SystemTime},
};

use super::faults::Fault;

pub(super) struct Journal {
    began: SystemTime,
    counts: Mutex<BTreeMap<String, usize>>,
    periods: Mutex<Vec<Period>>,
    violations: Mutex<Vec<String>>,
}

/// The time from the injection of a fault until the cluster has recovered.
struct Period {
    fault: Fault,
    began: SystemTime,
    ended: Option<SystemTime>,
}

impl Journal {
    pub(super) fn new() -> Self {
        Self {
            began: SystemTime::now(),
            counts: Mutex::default(),
            periods: Mutex::default(),
            violations: Mutex::default(),
        }
    }

    pub(super) fn seconds(&self) -> u64 {
        self.began.elapsed().unwrap_or_default().as_secs()
    }

    /// Prints a line with the time of day in UTC, as in the daemons' logs.
    pub(super) fn note(&self, text: String) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let (hour, minute, second) = (now / 3600 % 24, now / 60 % 60, now % 60);
        eprintln!(
            "{hour:02}:{minute:02}:{second:02} {:4} s  {text}",
            self.seconds()
        );
    }

    pub(super) fn count(&self, what: &str, amount: usize) {
        *self.counts.lock().unwrap().entry(what.into()).or_default() += amount;
    }

    pub(super) fn counts(&self) -> String {
        let counts = self.counts.lock().unwrap();
        let counts = counts.iter().map(|(what, count)| format!("{count} {what}"));
        counts.collect::<Vec<_>>().join(", ")
    }

    pub(super) fn violation(&self, text: String) {
        self.note(format!("VIOLATION: {text}"));
        let summary = format!("{} s: {}", self.seconds(), text.lines().next().unwrap());
        self.violations.lock().unwrap().push(summary);
    }

    pub(super) fn begin(&self, fault: Fault) {
        self.periods.lock().unwrap().push(Period {
            fault,
            began: SystemTime::now(),
            ended: None,
        });
    }

    pub(super) fn end(&self) {
        self.periods.lock().unwrap().last_mut().unwrap().ended = Some(SystemTime::now());
    }

    pub(super) fn faults_between(&self, from: SystemTime, to: SystemTime) -> Vec<Fault> {
        let periods = self.periods.lock().unwrap();
        periods
            .iter()
            .filter(|period| period.began <= to && period.ended.is_none_or(|end| from <= end))
            .map(|period| period.fault)
            .collect()
    }

    /// Returns whether a fault explains the failure of something that `began` then.
    pub(super) fn excuses(&self, began: SystemTime) -> bool {
        let faults = self.faults_between(began, SystemTime::now());
        faults.iter().any(|fault| fault.disturbs_others())
    }

    /// Prints the totals, and fails the test if there was a violation.
    pub(super) fn conclude(&self) {
        let periods = self.periods.lock().unwrap();
        let length = |period: &Period| period.ended?.duration_since(period.began).ok();
        let faulty: Duration = periods.iter().filter_map(length).sum();
        self.note(format!("{}; faults lasted {faulty:.0?}", self.counts()));

        let violations = self.violations.lock().unwrap();
        assert!(violations.is_empty(), "{}", violations.join("\n"));
    }
}
