//! Restarts the services whose files were edited in place, as new shipped files would.

use std::collections::BTreeMap;

use shoal_api_types::wire::{Recipe, TaskState, Time};
use shoal_types::selection::{MountedVersions, PathVersion, SourceRecord};

use crate::model::{desired::Desired, history::History, spec::has_stopped, survey::Survey};

/// Returns the versions that the services have read once `desired` is deployed.
pub(crate) fn record(desired: &Desired, history: &History) -> MountedVersions {
    let mut versions = history.sources().unwrap_or_default().mounted;
    versions.retain(|name, _| !desired.is_obsolete(name));

    let deployed = desired.mounted.clone().into_iter();
    versions.extend(deployed.filter(|(name, _)| desired.has_service(name)));
    versions
}

/// Notes in `recipe` that the deployment of its new versions has ended `now`.
pub(crate) fn conclude(mut recipe: Recipe, now: i64) -> Recipe {
    if let Some(mut sources) =
        SourceRecord::parse(&recipe.sources).filter(|own| !own.mounted.is_empty())
    {
        for version in sources.mounted.values_mut().flat_map(BTreeMap::values_mut) {
            version.deployed_at.get_or_insert(now);
        }
        recipe.sources = serde_json::json!(sources).to_string();
    }
    recipe
}

pub(crate) fn restart_edited(desired: &mut Desired, survey: &Survey) {
    let (existing, history) = (&survey.existing, &survey.history);
    let recorded = history.sources().unwrap_or_default().mounted;
    for spec in desired.services.iter_mut().map(|new| &mut new.spec) {
        let name = &spec.name;
        let (Some(old), Some(before), Some(now)) = (
            existing.service(name),
            recorded.get(name),
            desired.mounted.get(name),
        ) else {
            continue;
        };
        if old.spec.mode.is_job() || (has_stopped(old) && !existing.completed.contains(name)) {
            continue;
        }

        let edited = now.iter().filter(|(path, new)| {
            before
                .get(*path)
                .is_some_and(|recorded| is_edited(survey, &old.id, recorded, new))
        });
        let edited: Vec<_> = edited.map(|(path, _)| path.clone()).collect();

        if !edited.is_empty() {
            desired.edited.insert(name.clone(), edited);
            spec.task_template.force_update += 1;
        }
    }
}

/// Equal digests vouch only for the tasks of the recorded deployment. A later task, as after a
/// restart or an undo, may have read an edit that was reverted since.
fn is_edited(survey: &Survey, service: &str, recorded: &PathVersion, new: &PathVersion) -> bool {
    let nanoseconds = |time: Time| time.to_jiff().unwrap_or_default().as_nanosecond();
    let doubtful = i128::from(recorded.deployed_at.unwrap_or_default())..new.changed_at.into();

    let mut running = survey
        .tasks
        .iter()
        .filter(|task| task.service_id == service && task.status.state == TaskState::Running);
    recorded.digest != new.digest
        || running.any(|task| doubtful.contains(&nanoseconds(task.status.timestamp)))
}
