//! Explains global services that run nowhere. They have no task whose error could say why.

use shoal_api_types::wire::Service;
use shoal_project::plan::progress::constraints;

use crate::output;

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
