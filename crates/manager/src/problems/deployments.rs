//! Deployments that have detached data.

use super::{
    findings::{Findings, quoted},
    problem::ProblemKind,
};
use crate::projects::deployments::data;

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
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
                 change or run shoal deploy --rollback. If you no longer need it, accept the change",
                entry.service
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
