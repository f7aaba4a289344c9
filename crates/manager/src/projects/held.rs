//! Services that a stop, a rename or a migration keeps without tasks.

use serde_json::Value;
use shoal_types::{
    object::project::{
        MIGRATION_LABEL, MIGRATION_NO_NODE, RENAME_LABEL, RENAME_NO_NODE, STOPPED_LABEL,
        STOPPED_NO_NODE,
    },
    spec::{ServiceMode, ServiceSpec},
};

const HOLDS: [(&str, &str); 3] = [
    (STOPPED_LABEL, STOPPED_NO_NODE),
    (RENAME_LABEL, RENAME_NO_NODE),
    (MIGRATION_LABEL, MIGRATION_NO_NODE),
];

/// The label is not enough, because `service scale` starts a service and keeps its labels.
pub(crate) fn is_held(spec: &ServiceSpec) -> bool {
    let constraints = &spec.task.placement.constraints;
    HOLDS.iter().any(|(label, no_node)| {
        spec.labels.contains_key(*label)
            && (spec.mode == ServiceMode::Replicated { replicas: 0 }
                || constraints.iter().any(|text| text == no_node))
    })
}

/// Returns the sources of the mounts of one type that a stopped service keeps in its label.
pub(crate) fn stopped_mounts(spec: &ServiceSpec, kind: &str) -> Vec<String> {
    let label = spec.labels.get(STOPPED_LABEL);
    let hold: Value = label
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();

    let mounts = hold["mounts"].as_array().into_iter().flatten();
    mounts
        .filter(|mount| mount["Type"] == kind)
        .filter_map(|mount| Some(mount["Source"].as_str()?.to_owned()))
        .collect()
}
