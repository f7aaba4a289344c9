//! Finds the tasks that run without the anonymous volumes of their predecessors.

use std::time::Duration;

use shoal_types::{
    anonymous::generation,
    object::{Node, Service, Task},
};

use super::{
    findings::{Findings, node_name},
    problem::ProblemKind,
};
use crate::volumes::anonymous;

/// How long the loss is listed for a service with several replicas, whose data is usually a cache.
const REPLICA_NOTICE: Duration = Duration::from_hours(1);

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    for service in state
        .services()
        .filter(|service| anonymous::are_inherited(state, service))
    {
        for task in state
            .tasks_of(service.id)
            .filter(|task| task.desired.wants_run())
        {
            check_task(findings, service, task);
        }
    }
}

fn check_task(findings: &mut Findings<'_>, service: &Service, task: &Task) -> Option<()> {
    let (state, current, prefix) = (
        findings.state,
        task.anonymous_volume()?,
        task.anonymous_prefix(),
    );
    let since = generation(&current)?;
    let kind = if service.replicas() == Some(1) {
        ProblemKind::VolumeLeftBehind
    } else if findings.is_before(since.after(REPLICA_NOTICE)) {
        ProblemKind::VolumeCopyUnused
    } else {
        return None;
    };
    let mut report = |object: &str, node: &Node, advice: &str| {
        let (name, node) = (&service.spec.name, node_name(state, node));
        let message = format!(
            "a task of {name} started without its anonymous volumes, whose data is on {node}. {advice}"
        );
        let command = "shoal volume ls --cluster".to_owned();
        findings
            .add(kind, object, &message, command)
            .affects(service)
            .since(since);
    };

    for (name, node, copy) in anonymous::copies(state, &prefix) {
        let was_moved = state
            .volume(name)
            .is_some_and(|volume| volume.body.supersedes(copy.epoch));
        if *name < current && !copy.is_expendable() && !was_moved {
            let advice = format!(
                "To save it, run shoal volume export. To delete it, run on that node: \
                 shoal ps -aq --filter volume={name} | xargs -r shoal rm; shoal volume rm {name}"
            );
            report(name, node, &advice);
        }
    }

    let owner = anonymous::last_owner(state, service, &task.slot)?;
    let node = state.node(&owner.node?)?;
    let mut tasks = state.tasks_on(node.id);
    if !tasks.any(|heir| heir.extensions.keeps_anonymous && heir.anonymous_prefix() == prefix) {
        let advice =
            "It is deleted with the task's history. To save it, run shoal cp on that container";
        report(&owner.name(), node, advice);
    }
    Some(())
}
