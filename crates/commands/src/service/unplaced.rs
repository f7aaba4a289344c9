//! Explains global services that run nowhere. They have no task whose error could say why.

use shoal_api_types::wire::Service;

use crate::output::{self, printable};

/// Returns the constraints of a global service or job, if it has any.
pub(super) fn constraints(service: &Service) -> Option<String> {
    let (mode, constraints) = (&service.spec.mode, service.spec.task_template.constraints());
    let is_global = mode.global.is_some() || mode.global_job.is_some();
    (is_global && !constraints.is_empty())
        .then(|| printable::one_line(&constraints.join(", ")).into_owned())
}

/// Prints a note for each global service without a node. The services must have been listed with their status.
pub(crate) fn explain_unplaced(services: &[Service]) {
    for service in services {
        if let Some(status) = &service.service_status
            && status.desired_tasks + status.completed_tasks == 0
            && let Some(constraints) = constraints(service)
        {
            let name = &service.spec.name;
            output::note(format!(
                "{name} has no tasks: no available node satisfies its constraints ({constraints})"
            ));
        }
    }
}
