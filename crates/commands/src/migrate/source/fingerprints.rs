//! Records the content of a project's code and configuration, so that a deployment can tell whether
//! it has been edited. The containers must be stopped, because they may write to it.

use std::{collections::BTreeMap, path::Path};

use shoal_project::{
    model::spec,
    translate::{
        migrated::labels::{CONTENT_LABEL, EDITED_LABEL, FROM_LABEL, OWN_LABEL},
        paths::{fingerprint, holds_files},
    },
};
use shoal_types::project_files::{MIGRATED_LABEL, PATH_LABEL};

use super::originals;
use crate::migrate::protocol::Entry;

/// Returns `entries` with labels on the mounts of the Compose `projects`.
pub(super) fn add(entries: &[Entry], projects: &[String]) -> Vec<Entry> {
    let is_written = |volume: &str| {
        let starts = entries.iter().flat_map(|entry| &entry.starts);
        starts
            .flat_map(|start| spec::mounts(&start.spec))
            .any(|mount| mount.source == volume && !mount.read_only)
    };

    let (mut all, mut known) = (entries.to_vec(), BTreeMap::new());
    let own = all
        .iter_mut()
        .filter(|entry| projects.contains(&entry.project) && !entry.containers.is_empty());
    let mounts = own.flat_map(|entry| {
        // A container may have written any file that is newer than itself.
        let times = entry
            .containers
            .iter()
            .filter_map(|container| container.created_at.parse().ok());
        let time = times
            .map(jiff::Timestamp::as_second)
            .min()
            .unwrap_or_default();
        entry
            .starts
            .iter_mut()
            .flat_map(|start| &mut start.spec.container_mut().mounts)
            .map(move |mount| (mount, time))
    });
    for (mount, time) in mounts {
        let Some(options) = &mut mount.volume_options else {
            continue;
        };
        let labels = &mut options.labels;
        let Some(from) = labels.get(FROM_LABEL).map(Path::new) else {
            continue;
        };
        let may_ship = match labels.get(PATH_LABEL) {
            Some(path) => options.subpath.is_empty() && holds_files(from, path, &mount.target),
            None => labels.contains_key(OWN_LABEL) || !is_written(&mount.source),
        };
        if !may_ship {
            continue;
        }

        let (found, until, edited) = known.entry(from.to_owned()).or_insert_with(|| {
            (
                fingerprint(from),
                originals::until(from).unwrap_or(i64::MIN),
                originals::last_edit(from).unwrap_or(i64::MAX),
            )
        });
        // A checkout may lack what makes the path too large, such as uploads.
        let text = found
            .as_ref()
            .map_or("unknown", |found| &found.text)
            .to_owned();
        labels.insert(CONTENT_LABEL.to_owned(), text);
        if !labels.contains_key(PATH_LABEL) {
            labels.insert(EDITED_LABEL.to_owned(), edited.to_string());
        }
        labels.insert(
            MIGRATED_LABEL.to_owned(),
            i64::min(time, *until).to_string(),
        );
    }
    all
}
