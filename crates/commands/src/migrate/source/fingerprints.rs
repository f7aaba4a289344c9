//! Records the content of a project's code and configuration, so that a deployment can tell whether
//! it has been edited. The containers must be stopped, because they may write to it.

use std::{collections::BTreeMap, path::Path};

use shoal_types::project_files::{MIGRATED_LABEL, PATH_LABEL};

use crate::{
    deploy::paths::{fingerprint, holds_files},
    migrate::protocol::Entry,
    stack::{
        changes,
        migrated::{CONTENT_LABEL, FROM_LABEL, OWN_LABEL},
    },
};

/// Returns `entries` with labels on the mounts of the Compose `projects`.
pub(super) fn add(entries: &[Entry], projects: &[String]) -> Vec<Entry> {
    let is_written = |volume: &str| {
        let starts = entries.iter().flat_map(|entry| &entry.starts);
        starts
            .flat_map(|start| changes::mounts(&start.spec))
            .any(|mount| mount.source == volume && !mount.read_only)
    };

    let (mut all, mut known) = (entries.to_vec(), BTreeMap::new());
    let own = all
        .iter_mut()
        .filter(|entry| projects.contains(&entry.project) && !entry.containers.is_empty());
    for mount in own
        .flat_map(|entry| &mut entry.starts)
        .flat_map(|start| &mut start.spec.container_mut().mounts)
    {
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

        let (text, time) = match known
            .entry(from.to_owned())
            .or_insert_with(|| fingerprint(from))
        {
            Some(found) => (found.text.clone(), found.changed.0),
            // A checkout may lack what makes it too large, such as uploads.
            None if labels.contains_key(PATH_LABEL) => {
                ("unknown".to_owned(), jiff::Timestamp::now().as_second())
            }
            None => continue,
        };
        labels.insert(CONTENT_LABEL.to_owned(), text);
        labels.insert(MIGRATED_LABEL.to_owned(), time.to_string());
    }
    all
}
