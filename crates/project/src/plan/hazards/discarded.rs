//! Finds the data that ends with a task, because it is in no volume and at no path of the host.

use shoal_api_types::wire::{ServiceChecks, ServiceSpec};
use shoal_types::behavior::unmounted_prefix;

use crate::model::{
    hazard::{Hazard, Kind},
    places::Storage,
};

/// Finds the databases in the container of a service whose task would end.
pub fn databases(seen: &ServiceChecks) -> Vec<Hazard> {
    let hazards = seen.unmounted_databases.iter().map(|path| {
        let name = &seen.name;
        let text = format!(
            "{name} has the database {path} outside all volumes, so each task has its own and loses \
             it at its end. Save it with \"shoal cp CONTAINER:{path} ~\", and keep it in a volume"
        );
        Hazard {
            id: unmounted_prefix(name) + path,
            ..Hazard::new(Kind::Detach, path, name, &text)
        }
    });
    hazards.collect()
}

/// Finds the mounted files that the task of `spec` has written after they were replaced on the host.
pub(crate) fn unlinked_files(spec: &ServiceSpec, seen: &ServiceChecks) -> Vec<Hazard> {
    let mut places = Storage::default().written(spec);
    places.retain(|place| {
        let mut mounts = seen.mounts.iter();
        mounts.any(|own| own.is_unlinked && own.target == place.target)
    });

    let hazards = places.iter().map(|place| {
        let text = format!(
            "{} has written to {} since {} was replaced on the host, and loses those writes when \
             its task ends. Save them with \"shoal cp CONTAINER:{1} ~\"",
            spec.name, place.target, place.source
        );
        Hazard::new(Kind::Detach, &place.source, &spec.name, &text)
    });
    hazards.collect()
}

/// Returns the hazards of ending the tasks of `spec`.
pub(crate) fn of(spec: &ServiceSpec, usage: &[ServiceChecks]) -> Vec<Hazard> {
    let seen = usage.iter().filter(|own| own.name == spec.name);
    seen.flat_map(|own| [databases(own), unlinked_files(spec, own)].concat())
        .collect()
}
