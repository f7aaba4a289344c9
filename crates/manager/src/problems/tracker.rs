//! Turns the findings of successive passes into the list of problems.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::{ObjectChange, State};
use shoal_types::Timestamp;

use super::{
    cluster,
    failures::Failures,
    findings::{Finding, Findings, Key},
    problem::Problems,
    routes, services,
};
use crate::usage::ClusterUsage;

/// How long a new leader needs to hear from all nodes, and to confirm the conditions whose start the state lacks.
pub(super) const WARM_UP: Duration = Duration::from_secs(45);

/// The leader's memory between passes. A new leader rebuilds it from the state.
#[derive(Debug)]
pub(super) struct Tracker {
    started_at: Timestamp,
    failures: Failures,
    found: BTreeMap<Key, Finding>,
}

impl Tracker {
    pub(super) fn new(state: &State, now: Timestamp) -> Self {
        Self {
            started_at: now,
            failures: Failures::new(state),
            found: BTreeMap::new(),
        }
    }

    /// Must be called for every change after the state that [`Self::new`] received. A missed change lowers a count.
    pub(super) fn observe(&mut self, change: &ObjectChange) {
        if let ObjectChange::Task {
            before: Some(before),
            after: Some(after),
        } = change
            && after.status.has_failed()
            && !before.status.has_failed()
        {
            self.failures.record(after);
        }
    }

    /// Returns the problems at `now`, and the next time at which they may change although the inputs do not.
    pub(super) fn update(
        &mut self,
        state: &State,
        usage: &ClusterUsage,
        now: Timestamp,
    ) -> (Problems, Option<Timestamp>) {
        self.failures.expire(state, now);
        let mut findings = Findings {
            state,
            usage,
            now,
            previous: &self.found,
            found: BTreeMap::new(),
            wake_at: None,
        };
        cluster::check(&mut findings);
        routes::check(&mut findings);
        for service in state.services() {
            services::check(&mut findings, &mut self.failures, service);
        }
        let found = std::mem::take(&mut findings.found);
        let mut list = Vec::new();
        for finding in found.values() {
            if !findings.is_before(finding.problem.since.after(finding.delay)) {
                list.push(finding.problem.clone());
            }
        }
        let is_complete = !findings.is_before(self.started_at.after(WARM_UP));
        let wake_at = findings.wake_at;
        self.found = found;
        (Problems { list, is_complete }, wake_at)
    }
}
