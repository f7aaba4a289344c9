//! Guards the data and settings that a migration has brought.

use shoal_api_types::wire::DeploymentCommit;

use crate::{
    error::Result,
    model::{
        desired::Desired,
        existing::Existing,
        hazard::{Hazard, Kind},
        options::Options,
        spec::mounts,
    },
    text::printable,
    translate::migration_record::{self, Record},
};

/// Returns the Docker host's commit, which is live until a deployment records its own.
pub fn commit(existing: &Existing) -> Option<DeploymentCommit> {
    let mut services = existing.services.iter();
    Some(DeploymentCommit {
        hash: services.find_map(|service| Record::of(&service.spec)?.commit)?,
        ..DeploymentCommit::default()
    })
}

/// Adds the command that deploys a migrated service as Docker ran it. The usual cause of its
/// hazards is a Compose file that the command lacks.
pub(crate) fn advise(hazard: &mut Hazard, existing: &Existing) {
    let service = existing.service(&hazard.service);
    if let Some(record) = service.and_then(|old| Record::of(&old.spec)) {
        let advice = match record.advice.as_str() {
            "" => "with the same files",
            advice => advice,
        };
        hazard.text = format!(
            "{}. Unless that is intended, deploy this migrated service {}",
            hazard.text,
            printable::one_line(advice)
        );
    }
}

/// Completes `hazards`, and fails if a migrated service would lose variables.
pub fn check(
    options: &Options,
    desired: &Desired,
    existing: &Existing,
    hazards: &mut Vec<Hazard>,
) -> Result {
    let mut guarded = Vec::new();
    hazards.retain(|hazard| {
        let Some((entry, old)) = hazard
            .detached
            .as_ref()
            .and_then(|entry| Some((entry, &existing.service(&entry.service)?.spec)))
        else {
            return true;
        };
        if Record::of(old).is_some_and(|record| record.volumes.contains(&entry.target)) {
            guarded.push(hazard.id.clone());
        }
        let new = desired.specs().find(|new| new.name == old.name);
        !migration_record::at(mounts(old), &entry.target)
            .zip(new)
            .is_some_and(|(mount, new)| migration_record::is_superseded(mount, new))
    });
    for (service, mount) in migration_record::dropped_mounts(desired, existing) {
        let text = format!(
            "{service} would no longer mount volume {} at {}",
            mount.source, mount.target
        );
        let hazard = Hazard::new(Kind::Detach, &mount.source, service, &text);
        guarded.push(hazard.id.clone());
        if hazards.iter().all(|other| other.id != hazard.id) {
            hazards.push(hazard);
        }
    }

    for hazard in hazards {
        if hazard.kind == Kind::Expose || guarded.contains(&hazard.id) {
            advise(hazard, existing);
        }
    }
    migration_record::check_variables(desired, existing, &options.unset, |_, key| {
        format!("pass --unset {key}")
    })
}
