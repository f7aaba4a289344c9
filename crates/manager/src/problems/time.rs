//! The problems that the leader finds with its own clock and time zone database.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::State;
use shoal_transport::identity::Validity;
use shoal_types::{
    NodeId,
    object::{NodeState, Service},
    spec::{Schedule, Zone},
};

use super::{
    findings::{Findings, node_name, quoted},
    problem::{Problem, ProblemKind},
};
use crate::usage::ClusterUsage;

/// The cluster's time is reported if it is further ahead of the leader's clock.
pub(crate) const MAX_TIME_AHEAD: Duration = Duration::from_secs(30);
const FREQUENT_ELECTIONS: usize = 4;
const ZONE_LABEL: &str = "shoal.schedule.zone";

/// The inputs that come from the leader's host.
#[derive(Debug, Default)]
pub(super) struct TimeFacts {
    /// How far the cluster's time is ahead of the wall clock.
    pub(super) ahead: Duration,
    /// The recent elections that followed the silence of a leader.
    pub(super) elections: usize,
    /// The nodes whose certificates the leader refuses because of their dates.
    pub(super) outdated: BTreeMap<NodeId, Validity>,
}

pub(super) fn check(findings: &mut Findings<'_>, facts: &TimeFacts) {
    if facts.elections >= FREQUENT_ELECTIONS {
        let message = format!(
            "the leader fell silent {} times in {}, and each election interrupts changes. \
             Check the managers' CPU load, disks and network",
            facts.elections,
            rounded(shoal_raft_store::STALL_WINDOW)
        );
        findings.add(
            ProblemKind::FrequentElections,
            Problem::SWARM,
            &message,
            "shoal node ls".to_owned(),
        );
    }

    if facts.ahead > MAX_TIME_AHEAD {
        let message = format!(
            "its time is {} ahead of the leader's clock, so scheduled jobs may run at the wrong time. \
             If the leader's clock is behind, correct it. Otherwise, reset the cluster's time",
            rounded(facts.ahead)
        );
        let command = "shoal swarm reset-clock".to_owned();
        findings.add(
            ProblemKind::ClusterTimeAhead,
            Problem::SWARM,
            &message,
            command,
        );
    }

    let state = findings.state;
    for (id, validity) in &facts.outdated {
        if let Some(node) = state
            .node(id)
            .filter(|node| node.status.state != NodeState::Ready)
        {
            let message = format!(
                "cannot connect, because its certificate is valid only from {validity}. If the leader's \
                 clock is right, run the join command on that node, without leaving first"
            );
            let name = node_name(state, node);
            let command = format!("shoal swarm join-token {}", node.spec.role.as_str());
            findings.add(
                ProblemKind::NodeCertificateInvalid,
                &name,
                &message,
                command,
            );
        }
    }

    for service in state.services() {
        if let Some(name) = outdated_zone(service, findings.now) {
            let message = format!(
                "has a stored rule for {name} that gives its next run the wrong time. Update the job, so that it follows the time zone itself"
            );
            let command = format!(
                "shoal service update --detach --schedule-zone {} {}",
                quoted(name),
                quoted(&service.spec.name)
            );
            findings.add_service(ProblemKind::TimeZoneChanged, service, &message, command);
        }
    }
}

/// Returns the zone of a job that an earlier release has stored with one rule of that zone, if the
/// rule no longer holds.
fn outdated_zone(service: &Service, now: shoal_types::Timestamp) -> Option<&String> {
    let stored = service.spec.extensions.schedule.as_ref()?;
    let name = service.spec.labels.get(ZONE_LABEL)?;
    let current = Schedule {
        zone: Zone::named(name)?,
        ..stored.clone()
    };
    (current.next_after(now) != stored.next_after(now)).then_some(name)
}

/// Returns the name of a manager that would move the cluster's time ahead as the next leader.
pub(crate) fn manager_ahead(state: &State, usage: &ClusterUsage) -> Option<String> {
    let mut managers = state.nodes().filter(|node| node.manager.is_some());
    let ahead = managers.find(|node| {
        let report = usage.node(node.id);
        report.is_some_and(|report| report.usage.at.since(report.received_at) > MAX_TIME_AHEAD)
    });
    ahead.map(|node| node_name(state, node))
}

pub(super) fn rounded(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let units = [(86_400, "days"), (3600, "hours"), (60, "minutes")];
    let unit = units.into_iter().find(|(unit, _)| seconds >= 2 * unit);
    let (unit, name) = unit.unwrap_or((1, "seconds"));
    format!("{} {name}", (seconds + unit / 2) / unit)
}
