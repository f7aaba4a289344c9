//! Stacks that should disappear and do not.

use shoal_raft_store::State;

use super::{
    findings::{Findings, quoted},
    problem::{Problem, ProblemKind},
};
use crate::projects::{forks, stacks};

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    for record in stacks::temporary(state) {
        let mut pending = record
            .body
            .removal
            .iter()
            .flat_map(|removal| &removal.pending);
        let failure = pending.find(|(_, error)| !error.is_empty());
        let name = quoted(&record.name);

        let (message, command) = if let Some((node, error)) = failure {
            let node = state
                .node(node)
                .map_or("a node", |node| node.description.hostname.as_str());
            (
                format!("{node} failed to delete its data: {error}"),
                format!("shoal stack rm --volumes {name}"),
            )
        } else if let Some(fork) = state.fork_of(&record.name) {
            let finished = record.body.removal.iter().filter(|own| own.is_finished);
            let mut kept = finished.flat_map(|own| &own.kept);
            let Some((object, reason)) = kept.next_back() else {
                continue;
            };
            (
                format!("this fork of {} still has {object}: {reason}", fork.source),
                format!("shoal stack rm {name}"),
            )
        } else if record.body.expiry.is_some() && !stacks::is_current(state, record) {
            let message = "its expiry is suspended, because the managers were restored. Remove it, \
                           or deploy it with --expires and a duration or \"never\"";
            (message.to_owned(), format!("shoal stack services {name}"))
        } else {
            continue;
        };

        let finding = findings.add(ProblemKind::RemovalStalled, &record.name, &message, command);
        finding.problem.stack.clone_from(&record.name);
    }
}

/// Returns whether the problem concerns only a fork, which may well be broken on purpose.
pub(super) fn is_of_fork(state: &State, problem: &Problem) -> bool {
    match problem.kind.object_type() {
        _ if problem.kind == ProblemKind::RemovalStalled => false,
        "node" | "swarm" => false,
        "volume" | "network" => forks::is_in_fork(state, &problem.object),
        "stack" => state.fork_of(&problem.object).is_some(),
        _ => state.fork_of(&problem.stack).is_some(),
    }
}
