//! Tracks deployments that have changed the files of a migrated directory.
//!
//! The cluster has no archive of the migrated files, so the return to an earlier spec cannot restore
//! them. That spec must then stop claiming that its volume equals the Docker host's directory.

use shoal_api_types::wire::{Mount, ServiceSpec};
use shoal_types::project_files::Update;

use super::labels::CONTENT_LABEL;

/// A value of [`CONTENT_LABEL`] that matches no checkout, so the next deployment sends its files.
const CHANGED: &str = "changed";

/// Marks the mounts of `spec` whose migrated files one of the `later` mounts has changed.
/// Returns a sentence about the last of them.
pub(crate) fn mark<'a>(
    spec: &mut ServiceSpec,
    later: impl IntoIterator<Item = &'a Mount>,
) -> Option<String> {
    let changed: Vec<_> = later
        .into_iter()
        .filter(|mount| has_changed(mount))
        .collect();

    let mut target = None;
    for mount in &mut spec.task_template.container_spec.as_mut()?.mounts {
        if !has_changed(mount)
            && changed.iter().any(|other| other.source == mount.source)
            && let Some(options) = &mut mount.volume_options
            && let Some(content) = options.labels.get_mut(CONTENT_LABEL)
        {
            CHANGED.clone_into(content);
            target = Some(mount.target.clone());
        }
    }

    Some(format!(
        "{} cannot get its migrated files in {} back, because a deployment has changed them. Check out that version of your files, and deploy it",
        spec.name, target?
    ))
}

fn has_changed(mount: &Mount) -> bool {
    mount.volume_options.as_ref().is_some_and(|options| {
        Update::of(&options.labels).is_some()
            || options
                .labels
                .get(CONTENT_LABEL)
                .is_some_and(|text| text == CHANGED)
    })
}

#[cfg(test)]
mod tests {
    use shoal_types::project_files::{PATH_LABEL, UPDATE_LABEL};

    use super::*;
    use crate::model::spec::mounts;

    fn spec(volume: &str, key: &str, value: &str) -> ServiceSpec {
        let mut mount = Mount {
            source: volume.to_owned(),
            ..Mount::default()
        };
        let labels = &mut mount.volume_options.get_or_insert_default().labels;
        labels.insert(PATH_LABEL.to_owned(), "./src".to_owned());
        labels.insert(key.to_owned(), value.to_owned());

        let mut spec = ServiceSpec::default();
        spec.container_mut().mounts.push(mount);
        spec
    }

    #[test]
    fn only_an_update_of_the_same_volume_ends_its_migrated_state() {
        let migrated = spec("src", CONTENT_LABEL, "digest");
        let marked = spec("src", CONTENT_LABEL, CHANGED);
        let rule = Update::Stop.as_str();

        for (later, expected) in [
            (&migrated, &migrated),
            (&spec("other", UPDATE_LABEL, rule), &migrated),
            (&spec("src", UPDATE_LABEL, rule), &marked),
            (&marked, &marked),
        ] {
            let mut found = migrated.clone();
            let text = mark(&mut found, mounts(later));
            assert_eq!((&found, text.is_some()), (expected, *expected == marked));
        }
    }
}
