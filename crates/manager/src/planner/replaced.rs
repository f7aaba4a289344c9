//! Removes replaced secrets and configs once no spec, previous spec, task or record uses them.

use std::collections::BTreeSet;

use shoal_raft_store::{Change, ObjectChange, State};
use shoal_types::{
    ObjectId,
    object::{AnyNamed, Kind, NamedKind, kind},
    spec::{Reference, TaskSpec},
};

/// Returns whether `change` may leave a replaced object unused. Tasks change too often to check each time, so an object
/// that only a task uses is removed by the next periodic resync.
pub(super) fn may_release(change: &ObjectChange) -> bool {
    match change {
        ObjectChange::Named {
            before: Some(AnyNamed::Deployment(_) | AnyNamed::LocalPoint(_) | AnyNamed::Project(_)),
            ..
        } => true,
        ObjectChange::Named { after, .. } => after.as_ref().is_some_and(AnyNamed::is_replaced),
        ObjectChange::Service {
            before: Some(before),
            after,
        } => after
            .as_ref()
            .is_none_or(|after| after.spec_version != before.spec_version),
        _ => false,
    }
}

/// Returns the changes that remove the unused replaced objects.
pub(super) fn removals(state: &State) -> Vec<Change> {
    let mut unused: BTreeSet<_> = replaced::<kind::Secret>(state)
        .chain(replaced::<kind::Config>(state))
        .collect();
    let services = state.services().flat_map(|service| {
        let previous = service.previous.iter().map(|previous| &*previous.spec.task);
        previous.chain([&*service.spec.task])
    });
    let tasks = state.tasks().filter(|task| task.desired.wants_run());
    for spec in services.chain(tasks.map(|task| &*task.spec)) {
        if unused.is_empty() {
            break;
        }
        for file in files(spec) {
            unused.remove(&(file.kind, file.id));
        }
    }
    for record in state.list::<kind::Deployment>() {
        unused.retain(|(_, id)| !record.body.files.contains(id));
    }
    for project in state.saved_projects() {
        unused.retain(|(_, id)| project.files().all(|saved| saved != *id));
    }
    for secret in state.list::<kind::Secret>() {
        if secret.extensions.replaced && crate::variables::is_restorable(state, secret) {
            unused.remove(&(Kind::Secret, secret.id.erase()));
        }
    }
    let remove = |(kind, id)| Change::remove_named(kind, id);
    unused.into_iter().map(remove).collect()
}

fn replaced<K: NamedKind>(state: &State) -> impl Iterator<Item = (Kind, ObjectId)> {
    let replaced = state.list::<K>().filter(|o| o.extensions.replaced);
    replaced.map(|object| (K::KIND, object.id.erase()))
}

fn files(spec: &TaskSpec) -> impl Iterator<Item = Reference<'_>> {
    let secrets = spec.container.secrets.iter().map(Reference::from);
    secrets.chain(spec.container.configs.iter().map(Reference::from))
}

#[cfg(test)]
mod tests {
    use shoal_raft_store::{Command, Rejection};
    use shoal_types::{
        ConfigId, Desired, Timestamp, Version,
        object::{Config, File},
        spec::{FileReference, ServiceMode, ServiceSpec},
    };

    use super::*;
    use crate::testing;

    fn apply(state: &mut State, changes: Vec<Change>) -> Result<Vec<ObjectChange>, Rejection> {
        let (version, at) = (Version(state.version().0 + 1), Timestamp::EPOCH);
        Ok(state.apply(version, &Command { at, changes })?.1)
    }

    fn config(n: u8) -> Config {
        Config::new(ConfigId::from_random([n; 17]), "c", File::new([n]))
    }

    fn spec(n: u8) -> Box<ServiceSpec> {
        let mut spec = testing::service_spec("web", ServiceMode::Global);
        spec.task.container.configs = vec![FileReference {
            id: config(n).id,
            name: "c".to_owned(),
            target: "/c".to_owned(),
            uid: String::new(),
            gid: String::new(),
            mode: 0o444,
        }];
        Box::new(spec)
    }

    fn replacement(state: &State, n: u8) -> Vec<Change> {
        let old = state.get_by_name::<kind::Config>("c").unwrap();
        let version = old.meta.version;
        Change::replace_named(version, AnyNamed::Config(old.clone()), config(n).into())
    }

    /// Returns a state whose service uses config 1, which config 2 has replaced.
    fn state() -> State {
        let mut state = State::default();
        let mut changes = testing::cluster_changes();
        changes.push(Change::create_named(config(1)));
        let (id, spec) = (testing::service_id(1), spec(1));
        changes.push(Change::CreateService { id, spec });
        apply(&mut state, changes).unwrap();
        let changes = replacement(&state, 2);
        assert!(apply(&mut state, changes).unwrap().iter().any(may_release));
        state
    }

    fn update(state: &mut State, n: u8) {
        let (id, spec) = (testing::service_id(1), spec(n));
        let version = state.service(&id).unwrap().meta.version;
        let changed = apply(state, vec![Change::UpdateServiceSpec { id, version, spec }]);
        assert!(changed.unwrap().iter().any(may_release));
    }

    #[test]
    fn a_replaced_config_stays_while_a_spec_a_previous_spec_or_a_task_uses_it() {
        let mut state = state();
        assert_eq!(removals(&state), []);
        let mut task = testing::task(1, 1);
        let service = state.service(&task.service).unwrap();
        (task.spec, task.spec_version) = (service.spec.task.clone(), service.spec_version);
        let id = task.id;
        apply(&mut state, vec![Change::CreateTask(Box::new(task))]).unwrap();
        let mut without_task = self::state();
        update(&mut without_task, 2);
        assert_eq!(removals(&without_task), []);
        update(&mut state, 2);
        update(&mut state, 2);
        assert_eq!(removals(&state), []);

        let desired = Desired::Shutdown;
        apply(&mut state, vec![Change::SetTaskDesired { id, desired }]).unwrap();
        let changes = removals(&state);
        assert_eq!(
            changes,
            [Change::remove_named(Kind::Config, config(1).id.erase())]
        );
        apply(&mut state, changes).unwrap();
        let current = state.get_by_name::<kind::Config>("c").unwrap();
        assert_eq!(current.id, config(2).id);
    }

    #[test]
    fn only_one_of_two_concurrent_replacements_takes_effect() {
        let mut state = state();
        let (first, second) = (replacement(&state, 3), replacement(&state, 4));
        apply(&mut state, first).unwrap();
        let rejected = apply(&mut state, second);
        assert!(matches!(rejected, Err(Rejection::OutOfSequence { .. })));
        let restored = State::restore(state.version(), state.objects());
        for state in [state, restored] {
            let current = state.get_by_name::<kind::Config>("c").unwrap();
            assert_eq!(current.id, config(3).id);
        }
    }
}
