//! The last successful deployments of each stack.

use std::sync::Arc;

use shoal_raft_store::State;
use shoal_types::{
    Confined,
    object::{Deployment, DeploymentState, Sensitive, kind},
    project_files,
    spec::{MountKind, ServiceSpec, stack_of},
};

use super::configs;

/// A stack keeps this many of its newest deployments, and of its newest releases.
pub(super) const KEPT: usize = 5;

/// Returns the deployments of `stack`, oldest first, including those that are still configs.
pub fn records(state: &State, stack: &str) -> Vec<Arc<Deployment>> {
    let stored = state.list_in_stack::<kind::Deployment>(stack);
    let configs = state.list_in_stack::<kind::Config>(stack);
    let converted = configs.filter_map(|config| configs::to_record(config).map(Arc::new));

    let mut records: Vec<_> = stored.cloned().chain(converted).collect();
    records.sort_by_key(|record| record.body.number);
    records
}

/// Returns a record of `specs` without a number, time or deployer. `json` has the same specs in
/// the API's format.
pub fn record_of(specs: &[&ServiceSpec], json: String) -> DeploymentState {
    let marks = specs
        .iter()
        .filter_map(|spec| spec.extensions.confined.as_ref());
    let mut record = DeploymentState {
        services: Sensitive(json),
        confined: union(marks),
        ..DeploymentState::default()
    };

    for spec in specs {
        let container = &spec.task.container;
        record.files.extend(spec.references().map(|file| file.id));
        record.images.insert(container.image.clone());
        record
            .images
            .extend(spec.task.file_images().map(project_files::reference));
        for mount in &container.mounts {
            if let MountKind::Image { image, .. } = &mount.kind {
                record.images.insert(image.clone());
            }
        }
    }
    record
}

/// Adds the project's own password files of the routes. Routes refer to them by name, so only the
/// records can show that a file returns to an earlier content.
pub fn add_logins(state: &State, record: &mut DeploymentState, specs: &[&ServiceSpec]) {
    for spec in specs {
        let secrets = spec
            .extensions
            .routes
            .iter()
            .filter_map(|route| state.get_by_name::<kind::Secret>(route.auth.as_ref()?));
        let own = secrets.filter(|secret| stack_of(&secret.labels) == stack_of(&spec.labels));
        record.files.extend(own.map(|secret| secret.id.erase()));
    }
}

/// Combines the marks of one stack.
pub(super) fn union<'a>(marks: impl Iterator<Item = &'a Confined>) -> Option<Confined> {
    marks.cloned().reduce(|mut all, mark| {
        all.volumes.extend(mark.volumes);
        all.images.extend(mark.images);
        all
    })
}

/// Returns the images of all recorded deployments and restore points.
pub(crate) fn images(state: &State) -> impl Iterator<Item = &str> {
    let stored = state
        .list::<kind::Deployment>()
        .flat_map(|record| &record.body.images);
    stored
        .chain(state.saved_projects().flat_map(|project| &project.images))
        .map(String::as_str)
        .chain(state.images_kept_by_configs())
}
