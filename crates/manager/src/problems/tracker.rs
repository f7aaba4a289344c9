//! Turns the findings of successive passes into the list of problems.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::{ObjectChange, State};
use shoal_types::Timestamp;

use super::{
    cluster, deployments,
    failures::Failures,
    findings::{Finding, Findings, Key},
    groups,
    problem::Problems,
    routes, services,
    time::{self, TimeFacts},
};
use crate::usage::ClusterUsage;

/// How long a new leader needs to get the status and the measurements of all nodes, and to confirm a clock's offset.
const WARM_UP: Duration = Duration::from_secs(45);

/// The leader's memory between passes. A new leader rebuilds it from the state.
#[derive(Debug)]
pub(crate) struct Tracker {
    /// The time of the first pass.
    started_at: Option<Timestamp>,
    failures: Failures,
    /// The caller sets these before each pass.
    pub(super) time: TimeFacts,
    found: BTreeMap<Key, Finding>,
}

impl Tracker {
    pub(crate) fn new(state: &State) -> Self {
        Self {
            started_at: None,
            time: TimeFacts::default(),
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
    pub(crate) fn update(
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
        time::check(&mut findings, &self.time);
        cluster::check(&mut findings);
        super::reboots::check(&mut findings);
        groups::check(&mut findings);
        super::spread::check(&mut findings);
        deployments::check(&mut findings);
        let resting = super::projects::check(&mut findings);
        super::stacks::check(&mut findings);
        super::tokens::check(&mut findings);
        super::updates::check(&mut findings);
        routes::check(&mut findings);
        super::memory::check(&mut findings, &mut self.failures);
        // The client of a one-off command reports its failure.
        for service in state.services().filter(|s| !s.spec.is_one_off()) {
            services::check(&mut findings, &mut self.failures, service);
            super::kills::check(&mut findings, service);
        }
        super::follow::check(&mut findings);
        super::checks::check(&mut findings);

        findings
            .found
            .retain(|_, own| !super::projects::is_intended(state, &resting, &own.problem));
        // Neither an update nor a stop excuses a second server.
        super::databases::check(&mut findings);

        let mut found = std::mem::take(&mut findings.found);
        found.retain(|_, finding| !super::stacks::is_of_fork(state, &finding.problem));
        let started_at = *self.started_at.get_or_insert(now);
        let mut is_complete = !findings.is_before(started_at.after(WARM_UP));
        let mut list = Vec::new();
        for Finding { problem, delay } in found.values() {
            if !findings.is_before(problem.since.after(*delay)) {
                list.push(problem.clone());
            } else if problem.since <= started_at {
                // The previous leader may have seen this condition for longer, and listed it.
                is_complete = false;
            }
        }
        let wake_at = findings.wake_at;
        self.found = found;
        (Problems { list, is_complete }, wake_at)
    }
}
