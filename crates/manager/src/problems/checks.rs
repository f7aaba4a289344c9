//! What a project no longer does, and what its rehearsal has predicted.

use std::{collections::BTreeSet, time::Duration};

use shoal_types::{
    behavior::{LossKind, ROLLBACK_FAILURES},
    object::{HistoryResult, kind},
    spec::stack_of,
};

use super::{
    findings::{Findings, quoted},
    problem::ProblemKind,
};
use crate::projects::{
    checks::unmounted,
    deployments::{facts, records},
};

/// How long a release is reported whose predecessor fails on its data.
const ROLLBACK_NOTICE: Duration = Duration::from_hours(1);

pub(super) fn check(findings: &mut Findings<'_>) {
    let records = findings.state.list::<kind::Deployment>();
    let stacks: BTreeSet<_> = records
        .filter_map(|record| stack_of(&record.labels))
        .collect();
    for stack in stacks {
        check_losses(findings, stack);
        check_unmounted(findings, stack);
        check_rollback(findings, stack);
    }
}

fn check_losses(findings: &mut Findings<'_>, stack: &str) {
    let state = findings.state;
    let project = state.project(stack);
    let is_in_maintenance = project.is_some_and(|own| own.body.maintenance.is_some());

    for loss in facts::of(state, stack)
        .into_iter()
        .flat_map(|facts| &facts.losses)
    {
        let is_hidden = is_in_maintenance && loss.kind == LossKind::Page;
        if let Some(service) = state.service_named(&loss.service).filter(|_| !is_hidden) {
            let command = format!("shoal project -p {} check", quoted(stack));
            findings.add_service(ProblemKind::CheckFailed, service, &loss.message, command);
        }
    }
}

/// A crash or a reboot loses such a database too, so it cannot wait for the next plan's hazard.
fn check_unmounted(findings: &mut Findings<'_>, stack: &str) {
    let state = findings.state;
    for service in state.services_in_stack(stack) {
        let path = unmounted::database(state, service);
        if let Some(path) = path.filter(|_| service.replicas() != Some(0)) {
            let message =
                format!("has the database {path} outside all volumes, so a restart would lose it");
            let command = format!("shoal project -p {} check", quoted(stack));
            findings.add_service(ProblemKind::DatabaseUnmounted, service, &message, command);
        }
    }
}

fn check_rollback(findings: &mut Findings<'_>, stack: &str) -> Option<()> {
    let record = records(findings.state, stack).pop()?;
    let (history, deployed_at) = (&record.extensions.history, record.body.deployed_at);
    let position = history.iter().rposition(|entry| entry.attempt == 0)?;
    let rehearsal = history[..position].last().filter(|own| {
        own.result == HistoryResult::RehearsalPassed && own.changes == history[position].changes
    })?;
    let failure = ROLLBACK_FAILURES
        .iter()
        .find(|text| rehearsal.verdict.contains(**text))?;

    if findings.is_before(deployed_at.after(ROLLBACK_NOTICE)) {
        let message = format!(
            "the rehearsal of deployment {} has shown that {failure}. Requests may have failed \
             during the update, and a rollback needs --with-data",
            record.body.number
        );
        let command = format!("shoal project -p {} history", quoted(stack));
        stack.clone_into(
            &mut findings
                .add(ProblemKind::RollbackUnsafe, stack, &message, command)
                .since(deployed_at)
                .problem
                .stack,
        );
    }
    Some(())
}
