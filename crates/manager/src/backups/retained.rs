//! The backups of a removed volume, when a new volume takes its name.

use std::time::Duration;

use shoal_raft_store::State;
use shoal_transport::clock::Utc;
use shoal_types::{Timestamp, spec::stack_of, wire::backup::Backup};

use super::{project, repository, subject};
use crate::{
    projects::deployments,
    volumes::sources::{claimed_at, origin},
};

/// For this long, a new volume may be the result of an accident.
const DOUBT: Duration = Duration::from_hours(7 * 24);

/// Returns whether this cluster took the backup of a volume or project that it no longer has.
pub fn is_retained(state: &State, name: &str, backup: &Backup) -> bool {
    let first_epoch = if repository::is_volume(name) {
        state
            .volume(name)
            .filter(|own| own.body.home.is_some())
            .map(|own| origin(own))
    } else {
        subject::named(state, name).map(|own| own.first_epoch())
    };
    state.cluster().is_some_and(|own| own.id == backup.cluster)
        && first_epoch.is_none_or(|first| backup.epoch < first)
}

/// Fails if the user may mean the last backup of a removed volume, instead of its successor's.
pub(crate) fn check_latest(
    state: &State,
    name: &str,
    backups: &[Backup],
    now: Timestamp,
) -> Result<(), String> {
    let Some(volume) = state
        .volume(name)
        .filter(|own| now.since(claimed_at(own)) < DOUBT)
    else {
        return Ok(());
    };
    let old = backups
        .iter()
        .rfind(|backup| is_retained(state, name, backup));
    let new = backups
        .iter()
        .rfind(|backup| backup.epoch >= origin(volume));
    let Some((old, new)) = old.zip(new).filter(|(old, new)| old.id != new.id) else {
        return Ok(());
    };

    // With a restore, the user has chosen the new volume's data.
    let outcome = volume.extensions.outcome.as_deref();
    let restore = outcome.filter(|own| own.error.is_none() && !own.is_conversion);
    if restore.is_some_and(|own| (origin(volume)..=new.epoch).contains(&own.epoch)) {
        return Ok(());
    }

    let describe = |own: &Backup| format!("--from {:.12} ({})", own.id, Utc(own.time));
    Err(format!(
        "volume {name} has replaced an earlier volume of that name, so \"latest\" is ambiguous. Use {} for the earlier data, or {} for the new data",
        describe(old),
        describe(new)
    ))
}

/// Returns the lines for the plan of a deployment of `services`, whose volumes `empty` have no data.
pub fn retained_notes(state: &State, services: &[String], empty: &[String]) -> Vec<String> {
    let last = |name: &str| state.backup_record(name)?.body.last.as_ref();
    let mut lines = Vec::new();
    for name in empty {
        if let Some(backup) = last(name) {
            let time = Utc(backup.started_at);
            lines.push(format!("Volume {name} has a retained backup from {time}"));
            lines.push(format!(
                "  to restore it: shoal volume restore {name} --from {:.12}",
                backup.id
            ));
        }
    }

    let stack = services
        .iter()
        .find_map(|name| stack_of(&state.service_named(name)?.spec.labels));
    if let Some(stack) = stack
        && let Some(point) = last(&project::record_name(stack))
    {
        // Anonymous volumes get new names, so only the project's point leads to their data.
        let is_new = state
            .services_in_stack(stack)
            .all(|own| own.meta.created_at > point.started_at)
            && deployments::records(state, stack).is_empty();
        if !lines.is_empty() || (is_new && !empty.is_empty()) {
            lines.push(format!(
                "Project {stack} has a restore point with its earlier data, variables and secrets"
            ));
            lines.push(format!(
                "  to restore it: shoal project restore -p {stack} --point {:.12}",
                point.id
            ));
        }
    }
    lines
}
