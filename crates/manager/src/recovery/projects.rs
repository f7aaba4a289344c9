//! Gives a project the deployment that belongs to its restore point.

use std::collections::BTreeSet;

use shoal_raft_store::{State, StoredObject};
use shoal_types::{
    Version,
    object::{AnyNamed, Point, kind},
    spec::stack_of,
    wire::backup::Backup,
};

/// A project's restore point.
pub(super) struct Project {
    pub(super) stack: String,
    pub(super) backup: Backup,
    pub(super) point: Point,
    /// The project's objects at that moment.
    pub(super) saved: State,
}

impl Project {
    /// Returns whether the point's objects replace those in `lost`, which is from `backup`.
    /// Later changes are given up only if the user has asked for an earlier time.
    pub(super) fn prevails(&self, lost: &State, backup: &Backup, has_time: bool) -> bool {
        let versions = |state: &State| -> BTreeSet<_> {
            let services = state.services_in_stack(&self.stack);
            services.map(|own| (own.id, own.spec_version.0)).collect()
        };
        self.backup.cluster == backup.cluster
            && (has_time || self.point.at > backup.time)
            && versions(lost) != versions(&self.saved)
    }

    /// Returns `lost` with the project as it was at the point.
    pub(super) fn applied_to(&self, lost: &State) -> State {
        let kept = State::restore(
            Version(0),
            lost.objects().filter_map(|own| self.kept(lost, own)),
        );
        let added = self.saved.objects().filter_map(|own| added(&kept, own));
        State::restore(Version(0), kept.objects().chain(added))
    }

    fn kept(&self, lost: &State, object: StoredObject) -> Option<StoredObject> {
        let stack = Some(self.stack.as_str());
        let is_kept = match &object {
            StoredObject::Service((_, Some(service))) => {
                stack_of(&service.spec.labels) != stack && self.saved.service(&service.id).is_none()
            }
            // A job that is the same in both has finished, so it must not run again.
            StoredObject::Task((_, Some(task))) => {
                let service = lost.service(&task.service)?;
                match self.saved.service(&service.id) {
                    Some(saved) => saved.spec_version == service.spec_version,
                    None => stack_of(&service.spec.labels) != stack,
                }
            }
            StoredObject::Named(AnyNamed::Deployment(record))
                if stack_of(&record.labels) == stack =>
            {
                let mut saved = self.saved.list::<kind::Deployment>();
                saved.any(|own| own.body.number > record.body.number)
            }
            StoredObject::Named(AnyNamed::Lease(lease)) => lease.name != self.stack,
            _ => true,
        };

        match file(&object).filter(|file| stack_of(file.labels()) == stack) {
            Some(file) if has(&self.saved, &file) => None,
            // Earlier deployments may still refer to it.
            Some(file) => Some(replaced(file)),
            None => is_kept.then_some(object),
        }
    }
}

/// Returns the object of a point, unless `kept` has it.
fn added(kept: &State, object: StoredObject) -> Option<StoredObject> {
    if let Some(file) = file(&object) {
        let is_taken = match &file {
            AnyNamed::Secret(own) => kept.get_by_name::<kind::Secret>(&own.name).is_some(),
            other => kept.get_by_name::<kind::Config>(other.name()).is_some(),
        };
        return (!has(kept, &file)).then(|| if is_taken { replaced(file) } else { object });
    }

    let is_new = match &object {
        StoredObject::Service(_) | StoredObject::Named(AnyNamed::Deployment(_)) => true,
        StoredObject::Task((_, Some(task))) => kept.task(&task.id).is_none(),
        StoredObject::Network((_, Some(network))) => kept.network(&network.id).is_none(),
        StoredObject::Named(AnyNamed::Volume(volume)) => kept.volume(&volume.name).is_none(),
        _ => false,
    };
    is_new.then_some(object)
}

/// Returns the object if it is a secret or a config.
fn file(object: &StoredObject) -> Option<AnyNamed> {
    match object {
        StoredObject::Secret((_, secret)) => secret.clone().map(AnyNamed::Secret),
        StoredObject::Config((_, config)) => config.clone().map(AnyNamed::Config),
        _ => None,
    }
}

fn has(state: &State, file: &AnyNamed) -> bool {
    match file {
        AnyNamed::Secret(own) => state.get(own.id).is_some(),
        AnyNamed::Config(own) => state.get(own.id).is_some(),
        _ => false,
    }
}

fn replaced(mut file: AnyNamed) -> StoredObject {
    file.mark_replaced();
    StoredObject::Named(file)
}
