//! Restarts the services whose files were edited in place, as new shipped files would.

use std::collections::BTreeMap;

use shoal_api_types::wire::Map;

use crate::model::{desired::Desired, existing::Existing, history::History, spec::has_stopped};

/// Returns the versions that the services have read once `desired` is deployed.
pub(crate) fn record(desired: &Desired, history: &History) -> BTreeMap<String, Map> {
    let mut versions = history.sources().unwrap_or_default().mounted;
    versions.retain(|name, _| !desired.is_obsolete(name));

    let deployed = desired.mounted.clone().into_iter();
    versions.extend(deployed.filter(|(name, _)| desired.has_service(name)));
    versions
}

pub(crate) fn restart_edited(desired: &mut Desired, existing: &Existing, history: &History) {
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
        if old.spec.mode.is_job() || has_stopped(old) {
            continue;
        }

        // An undo cannot return the files, so a broken service may have read an unrecorded version.
        let is_broken = history.losses.iter().any(|loss| loss.service == *name);
        let edited = now.iter().filter(|(path, version)| {
            is_broken || before.get(*path).is_some_and(|old| old != *version)
        });
        let edited: Vec<_> = edited.map(|(path, _)| path.clone()).collect();

        if !edited.is_empty() {
            desired.edited.insert(name.clone(), edited);
            spec.task_template.force_update += 1;
        }
    }
}
