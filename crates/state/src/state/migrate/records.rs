//! Derives a project from the records that it has replaced.

use std::sync::Arc;

use shoal_types::{
    ObjectId,
    object::{
        AnyNamed, Config, Meta, NamedKind, Project, StackRemoval, kind,
        project::{MaintenanceMode, ProjectState, Restore},
    },
    spec::{STACK_LABEL, stack_of},
};

use crate::State;

/// The start of the name of the config with a project's `data`. The project's name follows.
const DATA_PREFIX: &str = "shoal.data.";

/// A deploy token can create only configs with the label of its stack, so those do not count.
fn data_owner(config: &Config) -> Option<&str> {
    let name = config.name.strip_prefix(DATA_PREFIX);
    name.filter(|_| stack_of(&config.labels).is_none() && !config.extensions.replaced)
}

/// Returns the name of the project that `object` is a part of.
pub(in crate::state) fn project_name(object: &AnyNamed) -> Option<&str> {
    match object {
        AnyNamed::Maintenance(_)
        | AnyNamed::StackRecord(_)
        | AnyNamed::ProjectRestore(_)
        | AnyNamed::Follow(_) => Some(object.name()),
        AnyNamed::Config(config) => data_owner(config),
        _ => None,
    }
}

pub(super) fn names(state: &State) -> impl Iterator<Item = &str> {
    state.earlier_records.iter().map(|(name, ())| name.as_str())
}

/// Returns the records of the project `name`.
pub(in crate::state) fn records(state: &State, name: &str) -> Vec<AnyNamed> {
    fn find<K: NamedKind>(state: &State, name: &str) -> Option<AnyNamed> {
        state.get_by_name::<K>(name).cloned().map(K::erase)
    }

    let all = [
        find::<kind::StackRecord>(state, name),
        find::<kind::ProjectRestore>(state, name),
        find::<kind::Maintenance>(state, name),
        find::<kind::Follow>(state, name),
        find::<kind::Config>(state, &format!("{DATA_PREFIX}{name}")),
    ];
    let found = all.into_iter().flatten();
    found
        .filter(|own| project_name(own) == Some(name))
        .collect()
}

/// Returns the project `name` as its records describe it. It lacks the hold.
pub(in crate::state) fn project(name: &str, records: &[AnyNamed]) -> Option<Arc<Project>> {
    let mut body = ProjectState::default();
    for record in records {
        add(&mut body, record);
    }
    if body.has_only_hold() {
        return None;
    }

    let metas = || records.iter().map(AnyNamed::meta);
    let id: ObjectId = records.first()?.id();
    let mut project = Project::new(id.into(), name, body);
    project.meta = Meta {
        version: metas().map(|meta| meta.version).max()?,
        created_at: metas().map(|meta| meta.created_at).min()?,
        updated_at: metas().map(|meta| meta.updated_at).max()?,
    };
    project
        .labels
        .insert(STACK_LABEL.to_owned(), name.to_owned());
    Some(Arc::new(project))
}

fn add(body: &mut ProjectState, record: &AnyNamed) {
    match record {
        AnyNamed::StackRecord(stack) => {
            body.origin.clone_from(&stack.extensions.fork);
            body.expiry = stack.body.expiry.clone().map(Box::new);
            body.removal = removal_in(record).map(Box::new);
            body.epoch = stack.body.epoch;
        }
        AnyNamed::ProjectRestore(restore) => {
            body.restore = Some(Box::new(Restore {
                id: restore.id.erase(),
                updated_at: restore.meta.updated_at,
                progress: restore.body.progress.clone(),
                project: restore.body.project.clone(),
            }));
        }
        AnyNamed::Maintenance(maintenance) => {
            body.maintenance = Some(Box::new(MaintenanceMode {
                since: maintenance.meta.created_at,
                page: maintenance.body.clone(),
            }));
        }
        AnyNamed::Follow(follow) => body.source = Some(Box::new(follow.body.following.clone())),
        AnyNamed::Config(config) => {
            body.data = serde_json::from_slice(&config.body.data).unwrap_or_default();
        }
        _ => {}
    }
}

/// Returns the removal of a stack that `record` has.
pub(in crate::state) fn removal_in(record: &AnyNamed) -> Option<StackRemoval> {
    let AnyNamed::StackRecord(stack) = record else {
        return None;
    };
    Some(StackRemoval {
        started_at: stack.meta.created_at,
        ..stack.body.removal.clone()?
    })
}
