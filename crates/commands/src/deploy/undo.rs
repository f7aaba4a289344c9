//! Computes the steps that take a stack back to its state before a failed deployment.

use shoal_api_types::wire::{Service, ServiceSpec, Task, TaskState};

use super::defaults;
use crate::stack::{
    convert::IMAGE,
    step::{Plan, Step, Submission, Until},
};

/// The services and tasks of a stack at one time.
#[derive(Debug, Clone, Default)]
pub(super) struct Snapshot {
    pub(super) services: Vec<Service>,
    pub(super) tasks: Vec<Task>,
}

impl Snapshot {
    pub(super) fn service(&self, name: &str) -> Option<&Service> {
        self.services
            .iter()
            .find(|service| service.spec.name == name)
    }

    /// Returns whether `spec` is restarted only on failure, and has turned out to be a one-time
    /// command: the last task that ran its program has completed.
    pub(super) fn has_completed(&self, spec: &ServiceSpec) -> bool {
        let policy = spec.task_template.restart_policy.as_ref();
        let service = self
            .service(&spec.name)
            .filter(|_| policy.is_some_and(|policy| policy.condition == "on-failure"));
        let (Some(service), Some(wanted)) = (service, &spec.task_template.container_spec) else {
            return false;
        };

        let program = (&wanted.image, &wanted.command, &wanted.args, &wanted.env);
        let runs = self.tasks.iter().filter(|task| {
            let mut containers = task.spec.container_spec.iter();
            task.service_id == service.id
                && containers.any(|c| (&c.image, &c.command, &c.args, &c.env) == program)
        });
        let last = runs.max_by_key(|task| task.created_at);
        last.is_some_and(|task| task.status.state == TaskState::Complete)
    }
}

/// Returns the steps that restore `before`, or `None` if a first deployment has only created
/// services. Those stay, for their logs and for the next attempt.
///
/// `names` are the deployment's lasting services in its order. One-time commands are not restored,
/// because that would run them again.
pub(super) fn undo(
    before: &Snapshot,
    now: &Snapshot,
    names: &[String],
    is_first: bool,
) -> Option<Plan> {
    let (mut created, mut updated) = (Vec::new(), Vec::new());
    for service in names.iter().rev().filter_map(|name| now.service(name)) {
        match before.service(&service.spec.name) {
            None if !now.has_completed(&service.spec) => created.push(service),
            Some(old) if old.version != service.version && !before.has_completed(&old.spec) => {
                updated.push((old, service));
            }
            _ => {}
        }
    }
    let removed = before.services.iter().map(|old| &old.spec);
    let removed: Vec<_> = removed
        .filter(|old| now.service(&old.name).is_none())
        .collect();
    if is_first && !created.is_empty() && updated.is_empty() && removed.is_empty() {
        return None;
    }

    // New services go first, because they may hold a route, port or volume of an old version.
    let (mut plan, mut awaited) = (Plan::default(), Vec::new());
    plan.remove(created, true);
    for (old, service) in updated {
        // Waiting for a version that did not run either would only delay the result.
        let is_awaited = old
            .service_status
            .as_ref()
            .is_some_and(|status| status.running_tasks > 0);
        awaited.extend(is_awaited.then_some(&old.spec.name));
        plan.steps.push(restore(old, service, is_awaited));
    }
    for spec in removed {
        if !defaults::runs_once(spec) && !before.has_completed(spec) {
            awaited.push(&spec.name);
            plan.steps
                .push(Step::Submit(Box::new(Submission::new(None, spec.clone()))));
        }
    }

    let waits = awaited
        .into_iter()
        .map(|name| Step::Await(name.clone(), Until::Ready));
    plan.steps.extend(waits);
    Some(plan)
}

/// Prefers the cluster's rollback, which uses `rollback_config` and restores the credentials. It
/// would restore the wrong spec if another client has updated the service too.
fn restore(old: &Service, service: &Service, is_awaited: bool) -> Step {
    // The cluster may hide this label in a current spec, but not in a previous one.
    let unlabelled = |spec: &ServiceSpec| {
        let mut spec = spec.clone();
        spec.labels.remove(IMAGE);
        spec
    };

    let has_started = service.spec == old.spec;
    if has_started || service.previous_spec.as_ref().map(unlabelled) == Some(unlabelled(&old.spec))
    {
        return Step::Revert {
            service: Box::new(service.clone()),
            has_started,
            is_awaited,
        };
    }
    Step::Submit(Box::new(Submission::new(Some(service), old.spec.clone())))
}
