//! Finds the host paths in which the renamed services would start without their files.
//!
//! A node rejects a task whose path has vanished only if it knows the service, and a rename creates
//! new services.

use shoal_api_types::wire::{HostPathSurvey, ServiceChecks, Task, TaskState};
use shoal_types::behavior::is_disposable;

use super::facts::Side;
use crate::{
    model::{
        hazard::{Hazard, Kind},
        places::Storage,
    },
    plan::hazards::data::displaced_paths,
};

pub(crate) fn hazards(
    old: &Side,
    tasks: &[Task],
    usage: &[ServiceChecks],
    surveys: &[HostPathSurvey],
) -> Vec<Hazard> {
    let lacks_files = |path: &String| {
        let mut own = surveys.iter().filter(|survey| survey.path == *path);
        own.any(|survey| {
            survey
                .nodes
                .iter()
                .all(|node| node.has_files == Some(false))
        })
    };

    let mut found = Vec::new();
    // An interrupted rename has already checked the services that it holds.
    for service in old.lasting().filter(|own| !own.is_held()) {
        let is_running = tasks
            .iter()
            .any(|task| task.service_id == service.id && task.status.state == TaskState::Running);
        let paths = if is_running {
            displaced_paths(&service.spec, usage)
        } else {
            let mut places = Storage::default().written(&service.spec);
            places.retain(|place| lacks_files(&place.source) && !is_disposable(&place.target));
            places.into_iter().map(|place| place.source).collect()
        };

        let name = &service.spec.name;
        found.extend(paths.iter().map(|path| {
            let text = format!(
                "{name} would start without its files in {path}. If you have moved them, move \
                 them back first. If they are on a disk, mount it"
            );
            Hazard::new(Kind::Detach, path, name, &text)
        }));
    }
    found
}
