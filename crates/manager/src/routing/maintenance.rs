//! Finds the maintenance of a service, and ends that of a removed stack.
//!
//! Maintenance is stored outside the specs, so no deployment or rollback changes it. Its page does
//! not count as an error of the service.

use shoal_raft_store::{Change, State};
use shoal_types::{
    object::{Service, kind, project::MaintenanceMode},
    spec::stack_of,
};

/// Returns the maintenance of the service's stack.
pub fn maintenance_of<'a>(state: &'a State, service: &Service) -> Option<&'a MaintenanceMode> {
    let project = state.project(stack_of(&service.spec.labels)?)?;
    project.body.maintenance.as_deref()
}

/// Ends the maintenance of each stack that has no services. A lease keeps it, because a deployment
/// may remove the only service before it creates another.
pub(crate) fn end_orphaned_maintenance(state: &State) -> Vec<Change> {
    let orphans = state.projects().filter(|project| {
        let stack = project.name.as_str();
        project.body.maintenance.is_some()
            && state
                .get_by_name::<kind::Lease>(stack)
                .is_none_or(|lease| !lease.is_partial())
            && state.services_in_stack(stack).next().is_none()
    });
    orphans
        .filter_map(|orphan| state.edit_project(&orphan.name, |own| own.maintenance = None))
        .collect()
}
