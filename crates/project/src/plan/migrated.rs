//! Guards the data and settings that a migration has brought.

use shoal_api_types::wire::DeploymentCommit;

use super::safety::{self, Safety};
use crate::{
    error::{CliError, Result},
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

fn record_of(hazard: &Hazard, existing: &Existing) -> Option<Record> {
    Record::of(&existing.service(&hazard.service)?.spec)
}

pub(crate) fn exposes_migrated(hazard: &Hazard, existing: &Existing) -> bool {
    hazard.kind == Kind::Expose && record_of(hazard, existing).is_some()
}

pub fn refusal(hazard: &Hazard, existing: &Existing) -> CliError {
    let record = record_of(hazard, existing).unwrap_or_default();
    let advice = match record.advice.as_str() {
        "" => "with the same files",
        advice => advice,
    };
    CliError::message(format!(
        "{}. If that is intended, pass {}. Otherwise deploy this migrated service {}",
        hazard.text,
        safety::flag(hazard),
        printable::one_line(advice)
    ))
}

/// Completes `hazards`, and fails if a migrated service would lose data, variables or protection.
/// `--yes` does not accept that, because the usual cause is a Compose file that the command lacks.
pub fn check(
    options: &Options,
    safety: &Safety,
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

    let refused = hazards.iter().filter(|hazard| {
        options.skips_review
            && (guarded.contains(&hazard.id) || exposes_migrated(hazard, existing))
            && !safety.accepts(hazard)
    });
    let refused = refused.filter(|hazard| !options.carries_data || hazard.carry.is_none());
    let mut errors: Vec<_> = refused.map(|hazard| refusal(hazard, existing)).collect();
    errors.extend(
        migration_record::check_variables(desired, existing, &options.unset, |_, key| {
            format!("pass --unset {key}")
        })
        .err(),
    );
    CliError::all(errors)
}
