//! The services that have not started again since their node has rebooted.

use std::{collections::BTreeSet, time::Duration};

use super::{
    findings::{Findings, node_name},
    problem::ProblemKind,
    tasks::is_running,
};

/// After this time, each service has a problem of its own.
const NOTICE: Duration = Duration::from_secs(130);

pub(super) fn check(findings: &mut Findings<'_>) {
    let (state, usage) = (findings.state, findings.usage);
    for (id, reboot) in usage.reboots.iter() {
        let Some(node) = state
            .node(id)
            .filter(|_| findings.is_before(reboot.at.after(NOTICE)))
        else {
            continue;
        };

        let mut down: BTreeSet<_> = reboot.tasks.values().map(|(service, _)| *service).collect();
        down.retain(|id| {
            let tasks = || state.tasks_of(*id);
            let has_run = |task: &shoal_types::object::Task| {
                !reboot.tasks.contains_key(&task.id)
                    && task.meta.created_at >= reboot.at
                    && task.status.state.is_terminal()
            };
            tasks().any(|task| task.desired.wants_run())
                && !tasks().any(|task| {
                    has_run(task) || (is_running(state, task) && !usage.is_unconfirmed(task))
                })
        });

        if !down.is_empty() && node.status.state != shoal_types::object::NodeState::Down {
            let name = node_name(state, node);
            let message = format!(
                "{} of its services have not been seen to run since a reboot",
                down.len()
            );
            findings
                .add(
                    ProblemKind::NodeStarting,
                    &name,
                    &message,
                    format!("shoal node ps {name}"),
                )
                .since(reboot.at);
        }
    }
}
