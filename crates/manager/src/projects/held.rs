//! Services that a stop, a rename or a migration keeps without tasks.

use serde_json::Value;
use shoal_raft_store::State;
use shoal_types::{
    object::{
        Service,
        project::{
            MIGRATION_LABEL, MIGRATION_NO_NODE, RENAME_LABEL, RENAME_NO_NODE, RenameMark,
            RenamePhase, STOPPED_LABEL, STOPPED_NO_NODE,
        },
    },
    spec::{ServiceMode, ServiceSpec, stack_of},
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

/// Returns whether the undo of a rename has stopped the service after it may have written.
pub(crate) fn is_undone(state: &State, service: &Service) -> bool {
    let labels = &service.spec.labels;
    let mark = RenameMark::of(labels).filter(|mark| mark.phase == RenamePhase::Replaced);
    let (Some(mark), Some(stack)) = (mark, stack_of(labels)) else {
        return false;
    };

    // Labels of release 0.6.0 lack the field, but only an undo replaces the younger project.
    let created_at = |stack| {
        state
            .services_in_stack(stack)
            .map(|own| own.meta.created_at)
            .min()
    };
    mark.undone || created_at(&mark.other).is_some_and(|other| Some(other) < created_at(stack))
}

/// Returns the sources of the mounts of one type that a stopped service keeps in its label.
pub(crate) fn stopped_mounts(spec: &ServiceSpec, kind: &str) -> Vec<String> {
    mounts_in(spec.labels.get(STOPPED_LABEL), kind)
}

/// Returns the sources of the volumes that a stop or a rename keeps in its label.
pub(crate) fn hidden_volumes(spec: &ServiceSpec) -> Vec<String> {
    let labels = [STOPPED_LABEL, RENAME_LABEL].into_iter();
    labels
        .flat_map(|key| mounts_in(spec.labels.get(key), "volume"))
        .collect()
}

fn mounts_in(label: Option<&String>, kind: &str) -> Vec<String> {
    let hold: Value = label
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();

    let mounts = hold["mounts"].as_array().into_iter().flatten();
    mounts
        .filter(|mount| mount["Type"] == kind)
        .filter_map(|mount| Some(mount["Source"].as_str()?.to_owned()))
        .collect()
}
