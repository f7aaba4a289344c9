//! Lists what a recovery cannot bring back, and what may keep services from running.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use shoal_raft_store::State;
use shoal_types::{
    object::{Service, UpdateState, kind},
    spec::stack_of,
};

use super::{
    content::host_paths,
    hold::{has_node, outside_access},
    lineage::moment,
    sources::Choice,
    volumes::RecoveredVolume,
};
use crate::{
    usage::ClusterUsage,
    volumes::{directories, sets, sources::origin},
};

/// Describes the protections of the lost swarm that the new one lacks. A recovery cannot turn them
/// on, because one needs a person to store a key, and the other needs WireGuard.
pub(super) fn missing_protections(lost: &State, state: &State) -> Vec<String> {
    let mut missing = Vec::new();
    let is_locked = |state: &State| state.cluster().is_some_and(|own| own.unlock_key.is_some());
    if is_locked(lost) && !is_locked(state) {
        missing.push("the new swarm is not locked. To lock it: shoal swarm update --autolock");
    }
    if lost.encrypts_traffic() && !state.encrypts_traffic() {
        missing.push("the new swarm does not encrypt the traffic between nodes. With WireGuard on each: shoal swarm update --encrypt");
    }
    missing.into_iter().map(str::to_owned).collect()
}

/// `state` includes the imported objects.
pub(super) fn list(
    lost: &State,
    state: &State,
    volumes: &[RecoveredVolume],
    usage: &ClusterUsage,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if lost.list::<kind::Token>().next().is_some() {
        warnings.push(
            "access tokens that were removed after this backup work again: see shoal token ls"
                .to_owned(),
        );
    }
    if lost.team().is_some_and(|team| !team.members.is_empty()) {
        warnings.push(
            "colleagues who were removed after this backup can sign in again: see shoal team ls"
                .to_owned(),
        );
    }

    for (stack, _) in crate::projects::follow::all(state) {
        warnings.extend(crate::projects::follow::is_followed(state, stack).then(|| {
            format!("the automatic updates of {stack} are paused until you run: shoal project -p {stack} sync --resume")
        }));
    }
    for service in lost.services() {
        let name = &service.spec.name;
        let problems = of_service(lost, state, service).into_iter();
        warnings.extend(problems.map(|problem| format!("service {name} {problem}")));
    }

    warnings.extend(volumes.iter().filter_map(|volume| of_volume(lost, volume)));
    warnings.extend(of_mismatches(lost, volumes));
    for node in state.nodes() {
        let sources = volumes.iter().filter_map(RecoveredVolume::backup);
        let own = sources.filter(|(_, target)| *target == node.id);
        let needed = own.fold(0, |sum: u64, (backup, _)| sum.saturating_add(backup.bytes));
        if let Some(machine) = usage.node(node.id).map(|report| &report.usage.machine)
            && machine.disk_total_bytes > 0
            && machine.disk_used_bytes.saturating_add(needed) > machine.disk_total_bytes
        {
            let name = &node.description.hostname;
            warnings.push(format!(
                "node {name} has too little free space for its volumes"
            ));
        }
    }

    let copies = lost
        .nodes()
        .flat_map(|node| &node.description.extensions.volumes);
    let others = copies.filter(|(name, copy)| {
        (copy.has_options || !copy.is_empty) && state.volume(name).is_none()
    });
    let others: BTreeSet<&str> = others.map(|(name, _)| name.as_str()).collect();
    if !others.is_empty() {
        let names = Vec::from_iter(others).join(", ");
        warnings.push(format!(
            "these volumes had no home or were excluded from backups, and are not restored: {names}"
        ));
    }
    warnings
}

fn of_service(lost: &State, state: &State, service: &Service) -> Vec<String> {
    let (spec, mut problems) = (&service.spec, Vec::new());
    if !has_node(state, service) {
        let constraints = spec.task.placement.constraints.join(", ");
        problems.push(format!(
            "matches no node: check its platforms, devices and constraints [{constraints}]"
        ));
    }
    let is_saved = |path: &str| {
        directories::of_service(lost, service).any(|(_, own)| Path::new(path).starts_with(own))
    };
    for path in host_paths(service).filter(|path| !is_saved(path)) {
        problems.push(format!(
            "mounts the host path {path}, which is not in the backup"
        ));
    }
    if let Some(access) = outside_access(lost, &spec.task).filter(|_| state.is_drill()) {
        problems.push(format!("uses {access}, so a drill does not start it"));
    }

    let update = service.update.as_ref().map(|update| update.state);
    if matches!(update, Some(UpdateState::Updating | UpdateState::Paused)) {
        problems.push("had an unfinished update, and starts with the new spec".to_owned());
    }
    problems
}

/// Returns a warning if the volume's data may have an older schema than its services expect.
fn of_volume(lost: &State, volume: &RecoveredVolume) -> Option<String> {
    let (backup, _) = volume.backup()?;
    let mut users = lost.volume(&volume.name)?.body.users.keys();
    let stack = users.find_map(|name| stack_of(&lost.service_named(name)?.spec.labels));

    let deployments = lost
        .list::<kind::Deployment>()
        .filter(|own| stack_of(&own.labels) == stack);
    let jobs = lost
        .tasks()
        .filter(|task| stack_of(&task.service_labels) == stack);
    let times = deployments
        .map(|own| own.body.deployed_at)
        .chain(jobs.map(|task| task.status.at));
    (times.max()? > backup.time).then(|| {
        format!("the backup of volume {} precedes the last deployment, whose migrations may have to run again", volume.name)
    })
}

/// Lists the data that may not fit its volume, or the other volumes of its project or task.
pub(super) fn of_mismatches(lost: &State, volumes: &[RecoveredVolume]) -> BTreeSet<String> {
    let (mut warnings, mut owners) = (BTreeSet::new(), BTreeMap::<_, BTreeMap<_, _>>::new());
    for volume in volumes {
        let name = &volume.name;
        let (Ok((source, _)), Some(old)) = (&volume.source, lost.volume(name)) else {
            continue;
        };

        let outcome = old.extensions.outcome.as_deref();
        let restore = outcome.filter(|own| own.error.is_none() && !own.is_conversion);
        if let Some((backup, _)) = volume.backup()
            && (backup.epoch < origin(old) || restore.is_some_and(|own| backup.epoch < own.epoch))
        {
            warnings.insert(format!(
                "volume {name} was replaced after its backup, as by a restore. The recovery undoes that"
            ));
        }

        let users = old.body.users.iter();
        let keys = match sets::project_of(lost, name) {
            Some(stack) => vec![(format!("project {stack}"), None)],
            None => users
                .map(|(service, slot)| (format!("service {service}"), Some(slot)))
                .collect(),
        };
        for key in keys {
            owners.entry(key).or_default().insert(source.time(), name);
        }
    }

    for ((owner, _), moments) in owners.iter().filter(|(_, moments)| moments.len() > 1) {
        let parts = moments.iter().map(|(time, name)| match time {
            Some(time) => format!("{name} from {}", moment(*time)),
            None => format!("{name} with all writes"),
        });
        warnings.insert(format!(
            "the volumes of {owner} have data from different times ({}). If their data must match, use --at, or run shoal project restore afterwards",
            parts.collect::<Vec<_>>().join(", ")
        ));
    }
    warnings
}

/// Lists the newer backups, and the copies on the servers, that the plan passes over.
pub(super) fn of_unused_data(
    choice: &Choice<'_>,
    state: &State,
    volumes: &[RecoveredVolume],
) -> Vec<String> {
    let mut warnings = Vec::new();
    for volume in volumes {
        let name = &volume.name;
        if let (Some((used, _)), Some(newest)) = (volume.backup(), choice.newest_backup(name))
            && used.id != newest.id
        {
            warnings.push(format!(
                "volume {name} has a newer backup from {}, without the rest of its project. To use it afterwards: shoal volume restore {name} --from {:.8}",
                moment(newest.time),
                newest.id
            ));
        }
    }

    for name in choice.listings.keys() {
        let planned = volumes.iter().find(|own| own.name == *name);
        let target = planned
            .and_then(RecoveredVolume::backup)
            .map(|(_, node)| node);
        if target.is_none() && planned.is_some_and(|own| own.source.is_ok()) {
            continue;
        }

        // In a repeated run, the copies of this cluster's own claim are no leftovers.
        let claim = state.volume(name).map_or(u64::MAX, |own| origin(own));
        for node in state.nodes() {
            let reported = &node.description.extensions;
            let has_copy = reported
                .volumes
                .get(name)
                .is_some_and(|own| !own.is_empty && own.epoch < claim);
            let fate = match (has_copy, reported.replicas.get(name)) {
                (false, replica) if replica.is_none_or(|own| own.epoch >= claim) => continue,
                _ if target == Some(node.id) => "The restore keeps it as a snapshot",
                _ => "It stays on that node",
            };
            let host = &node.description.hostname;
            warnings.push(format!(
                "node {host} has a copy of volume {name} that is not used. {fate}"
            ));
        }
    }
    warnings
}
