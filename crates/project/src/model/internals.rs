//! Leaves the labels and defaults that a deployment sets by itself out of a plan.

use shoal_api_types::{
    convert::options,
    wire::{ServiceSpec, UpdateConfig},
};

use shoal_types::labels::PREFIX as SERVICE_LABELS;

pub(crate) use shoal_types::labels::{COPY_DATA_LABEL, REHEARSE_LABEL};

/// The default time for which a new task must run for its update to succeed, in nanoseconds.
pub(crate) const MONITOR: i64 = 5_000_000_000;

const DEFAULT_LABELS: [(&str, &str); 2] = [
    (options::RESTART_MAX_DELAY, "1m"),
    (options::VOLUMES, "follow"),
];
const MOUNT_LABELS: [&str; 3] = ["shoal.files.", "shoal.migrated.", "shoal.path."];

/// Removes the internal differences between two specs.
pub(crate) fn remove(old: &mut ServiceSpec, new: &mut ServiceSpec) {
    new.labels.retain(|key, value| {
        old.labels.contains_key(key) || !DEFAULT_LABELS.contains(&(key.as_str(), value.as_str()))
    });

    if let Some(update) = &mut new.update_config {
        let before = old.update_config.clone().unwrap_or_default();
        if before.failure_action.is_empty() && update.failure_action == "rollback" {
            update.failure_action.clear();
        }
        if before.monitor == 0 && update.monitor == MONITOR {
            update.monitor = 0;
        }
        if old.update_config.is_none() && update.parallelism == 1 {
            old.update_config = Some(UpdateConfig {
                parallelism: 1,
                ..before
            });
        }
    }

    for spec in [old, new] {
        spec.rollback_config = None;
        spec.labels
            .retain(|key, _| !key.starts_with(SERVICE_LABELS) && key != options::GROUP_NODE);

        let mounts = spec.container_mut().mounts.iter_mut();
        for volume in mounts.filter_map(|mount| mount.volume_options.as_mut()) {
            volume.no_copy = false;
            volume
                .labels
                .retain(|key, _| !MOUNT_LABELS.iter().any(|start| key.starts_with(start)));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{
        model::{changes::Description, file_keys::Spelling},
        tests::typed,
    };

    #[test]
    fn internal_labels_and_defaults_are_left_out() {
        let spec = |options: Value| -> ServiceSpec {
            let mount =
                json!({"Type": "volume", "Source": "a", "Target": "/a", "VolumeOptions": options});
            typed(
                json!({"Name": "db", "TaskTemplate": {"ContainerSpec": {"Image": "db", "Mounts": [mount]}}}),
            )
        };
        let old = spec(json!({"NoCopy": true, "Labels": {"shoal.migrated.own": "true"}}));
        let brief = |new| Description::of(Some(&old), &new, &[], &Spelling::default()).brief;

        let mut new = spec(Value::Null);
        new.rollback_config = Some(UpdateConfig::default());
        new.labels.insert(options::VOLUMES.into(), "follow".into());
        assert_eq!(brief(new), ["details that --verbose shows"]);
        assert_eq!(
            brief(spec(json!({"NoCopy": true, "Subpath": "c"}))),
            ["volumes: - a:/a", "volumes: + a:/a, subpath=c"]
        );
    }
}
