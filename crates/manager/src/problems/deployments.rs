//! Deployments that have detached data, and those whose migrations a restore has taken back.

use std::collections::BTreeSet;

use shoal_types::{object::kind, spec::stack_of};

use super::{
    findings::{Findings, quoted},
    problem::ProblemKind,
    volumes::list,
};
use crate::projects::{
    deployments::{data, unmigrated_volumes},
    follow,
};

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    let records = state.list::<kind::Deployment>();
    let deployed: BTreeSet<_> = records.filter_map(|own| stack_of(&own.labels)).collect();
    for stack in deployed {
        lost_migrations(findings, stack);
    }

    let stacks = state.projects().map(|own| own.name.as_str());
    // `stack rm` leaves all volumes behind on purpose.
    for stack in stacks.filter(|stack| state.services_in_stack(stack).next().is_some()) {
        let entries = data::entries(state, stack);
        for entry in entries
            .iter()
            .filter(|entry| entry.alias.is_empty() && !entry.is_accepted)
        {
            let message = format!(
                "a deployment has detached data in it from {}. To use that data again, revert the \
                 change or run shoal deploy -p {} --rollback. If you no longer need it, accept the change",
                entry.service,
                quoted(stack)
            );
            let command = format!(
                "shoal deploy --project-name {} --accept detach:{}",
                quoted(stack),
                quoted(&entry.source)
            );
            let finding = findings.add(ProblemKind::DataDetached, &entry.source, &message, command);
            stack.clone_into(&mut finding.problem.stack);
        }
    }
}

fn lost_migrations(findings: &mut Findings<'_>, stack: &str) {
    let state = findings.state;
    let volumes = unmigrated_volumes(state, stack);
    if volumes.is_empty() {
        return;
    }

    let message = format!(
        "a restore or failover has returned {} to data from before the last migrations, so the services may \
         fail on it. A deployment runs them again. To use the release of that data instead, run shoal deploy -p {} --rollback",
        list(&volumes),
        quoted(stack)
    );
    let follows_git = follow::of(state, stack)
        .is_some_and(|own| own.git.is_some() && follow::pause_of(state, own).is_none());
    let command = if follows_git {
        format!("shoal project -p {} sync", quoted(stack))
    } else {
        format!("shoal deploy -p {}", quoted(stack))
    };
    let finding = findings.add(ProblemKind::MigrationsLost, stack, &message, command);
    stack.clone_into(&mut finding.problem.stack);
}
