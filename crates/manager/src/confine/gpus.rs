//! Checks the reservations that give a task a GPU.

use shoal_raft_store::State;
use shoal_types::{
    Allow,
    spec::{GenericResource, TaskSpec},
};

use super::rules::{Checked, Confinement};

impl Confinement<'_> {
    /// `service` is the name under which `spec` would be stored, if it is written.
    pub(super) fn gpus(self, state: &State, service: Option<&str>, spec: &TaskSpec) -> Checked {
        let reserved = &spec.reservations.generic;
        // The scheduler chooses the device, so an exception for a single one is not enough.
        let is_for_all =
            |allow: &Allow| matches!(allow, Allow::Device(name) if name.ends_with("/gpu=all"));
        if !reserved.iter().any(GenericResource::is_gpu) || self.allow.iter().any(is_for_all) {
            return Ok(());
        }

        // Release 0.3.0 needed no exception, and the services that its tokens stored stay usable.
        let is_stored = state.services().map(|stored| &stored.spec).any(|stored| {
            self.owns(&stored.labels)
                && service.is_none_or(|name| name == stored.name)
                && stored.extensions.confined.is_some()
                && stored.task.reservations.generic == *reserved
        });

        // GPUs that nodes declare without CDI give a task only a variable, as in that release.
        let are_declared = state
            .nodes()
            .flat_map(|node| &node.description.resources.generic)
            .any(GenericResource::is_gpu);
        let gives_devices = !are_declared
            || state
                .nodes()
                .any(|node| !node.description.extensions.cdi_devices.is_empty());
        if is_stored || !gives_devices {
            return Ok(());
        }

        let needed = Allow::Device("nvidia.com/gpu=all".to_owned());
        self.require(
            &needed,
            "TaskTemplate.Resources.Reservations",
            "reserve a GPU",
        )
    }
}
