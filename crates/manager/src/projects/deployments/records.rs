//! The last successful deployments of each stack.

use std::sync::Arc;

use shoal_raft_store::State;
use shoal_types::{
    Confined,
    object::{Deployment, DeploymentState, Sensitive, kind},
    project_files,
    spec::{MountKind, ServiceSpec},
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
