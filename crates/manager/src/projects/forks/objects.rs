//! Gives a project's objects the names of its fork, and installs them as a restore does.

use rand::{Rng, RngExt as _};
use shoal_raft_store::{Change, State};
use shoal_types::{
    Id, NetworkId, ServiceId,
    fork::{self, Fork as Rules, Ids},
    object::{
        Fork, HistoryEntry, HistoryResult, Named, NamedKind, Network, SavedProject, Service,
        is_deployment_config,
    },
    spec::{RestartCondition, ServiceMode, TaskSpec, stack_of},
};

use super::{request::Request, sources};
use crate::{
    ControlError,
    draft::Draft,
    projects::{
        deployments::{self, data},
        points::project,
    },
    variables,
};

/// Adds the fork's counterparts of the objects that its source has in `basis`.
pub(super) fn install(
    draft: &mut Draft,
    basis: &State,
    request: &Request,
    fork: &Fork,
    rng: &mut impl Rng,
) -> Result<(), ControlError> {
    let (name, rules) = (request.name.as_str(), &fork.rules(&request.name));
    let (mut saved, mut ids) = (
        project::save(basis, &fork.source, std::iter::empty()),
        Ids::default(),
    );
    let order = recorded_services(&saved, rules);
    saved.deployment = None;
    // The secrets and configs of an included stack are shared, as external ones are.
    for stack in &fork.setup.include {
        let mut other = project::save(basis, stack, std::iter::empty());
        other
            .networks
            .retain(|network| saved.networks.iter().all(|own| own.id != network.id));
        saved.networks.extend(other.networks);
        saved.services.extend(other.services);
        saved.tasks.extend(other.tasks);
    }
    saved
        .services
        .retain(|own| !fork.setup.exclude.contains(&own.spec.name));
    let attached: Vec<_> = saved
        .services
        .iter()
        .flat_map(|own| &own.spec.task.networks)
        .map(|own| own.network)
        .collect();
    saved.networks.retain(|own| attached.contains(&own.id));

    saved.secrets = copy_files(draft, basis, &saved.secrets, rules, &mut ids, rng)?;
    saved.configs = copy_files(draft, basis, &saved.configs, rules, &mut ids, rng)?;
    rename_networks(basis, &mut saved, rules, &mut ids, rng)?;
    rename_services(basis, &mut saved, rules, &ids, rng)?;
    saved.data_entries = aliases(basis, rules);
    project::install(draft, name, &saved, HistoryEntry::default(), rng)?;

    // The source's record has the source's volumes, so a rollback needs a new one.
    let state = draft.state.clone();
    let services: Vec<&Service> = order
        .iter()
        .filter_map(|name| Some(&**state.service_named(name)?))
        .collect();
    if services.is_empty() {
        return Ok(());
    }
    let specs: Vec<_> = services.iter().map(|service| &service.spec).collect();
    let record = deployments::record_of(&specs, (request.to_json)(&state, &services));
    let entry = HistoryEntry {
        started_at: draft.now,
        ended_at: Some(draft.now),
        deployer: fork.creator.clone(),
        commit: saved.commit,
        cause: format!("fork of {}", fork.source),
        result: HistoryResult::Deployed,
        ..HistoryEntry::default()
    };
    for change in
        deployments::record_restore(&state, name, Id::from_random(rng.random()), &record, entry)
    {
        draft.push(change)?;
    }
    Ok(())
}

/// Returns the fork's names for the services of the last deployment, in its order.
fn recorded_services(saved: &SavedProject, rules: &Rules) -> Vec<String> {
    let json = saved
        .deployment
        .as_ref()
        .map_or("", |own| own.services.0.as_str());
    let specs: Vec<serde_json::Value> = serde_json::from_str(json).unwrap_or_default();
    let names = specs.iter().filter_map(|spec| spec["Name"].as_str());
    names.map(|name| rules.rename(name)).collect()
}

/// Copies the source's own secrets or configs, and returns all that the fork then has. External
/// ones are only read, so the fork shares them.
fn copy_files<K: NamedKind>(
    draft: &mut Draft,
    basis: &State,
    files: &[Named<K>],
    rules: &Rules,
    ids: &mut Ids,
    rng: &mut impl Rng,
) -> Result<Vec<Named<K>>, ControlError> {
    let own = files.iter().filter(|file| {
        stack_of(&file.labels) == Some(rules.source.as_str()) && !is_deployment_config(&file.labels)
    });
    rules.check_names(own.clone().map(|file| file.name.as_str()))?;

    for file in own.filter_map(|file| basis.get(file.id)) {
        let mut copy = Named::clone(file);
        copy.id = Id::from_random(rng.random());
        copy.name = match &file.extensions.variable {
            Some(variable) => variables::secret_name(&rules.name, variable),
            None => rules.rename(&file.name),
        };
        rules.relabel(&mut copy.labels);
        // The values that a preview already has apply from its first deployment.
        copy.extensions.replaced |= draft.state.get_by_name::<K>(&copy.name).is_some();

        ids.files
            .insert(file.id.erase(), (copy.id.erase(), copy.name.clone()));
        draft.push(Change::create_named(copy))?;
    }

    let all = draft.state.list_in_stack::<K>(&rules.name);
    Ok(all.map(|file| Named::clone(file)).collect())
}

fn rename_networks(
    basis: &State,
    saved: &mut SavedProject,
    rules: &Rules,
    ids: &mut Ids,
    rng: &mut impl Rng,
) -> Result<(), ControlError> {
    let needs_bridge = saved
        .services
        .iter()
        .any(|own| fork::needs_bridge(&own.spec.task));
    let bridge = basis.network_named("bridge").filter(|_| needs_bridge);
    if let Some(bridge) =
        bridge.filter(|bridge| saved.networks.iter().all(|own| own.id != bridge.id))
    {
        saved.networks.push(Network::clone(bridge));
    }
    rules.check_names(saved.networks.iter().map(|own| own.spec.name.as_str()))?;

    for network in &mut saved.networks {
        let id = NetworkId::from_random(rng.random());
        ids.networks.insert(network.id, id);
        (network.id, network.spec) = (id, rules.network(&network.spec)?);
    }
    ids.bridge = bridge.and_then(|own| ids.networks.get(&own.id).copied());
    Ok(())
}

/// Returns whether the service looks like a one-time command that its policy does not run again.
fn has_ended(state: &State, service: &Service) -> bool {
    let (spec, restart) = (&service.spec, &service.spec.task.restart);
    let mut tasks = state.tasks_of(service.id).peekable();
    (restart.condition == RestartCondition::None || restart.max_attempts > 0)
        && spec.endpoint.ports.is_empty()
        && spec.extensions.routes.is_empty()
        && tasks.peek().is_some()
        && tasks.all(|task| task.status.state.is_terminal())
}

fn rename_services(
    basis: &State,
    saved: &mut SavedProject,
    rules: &Rules,
    ids: &Ids,
    rng: &mut impl Rng,
) -> Result<(), ControlError> {
    rules.check_names(saved.services.iter().map(|own| own.spec.name.as_str()))?;

    let finished = std::mem::take(&mut saved.tasks);
    for service in &mut saved.services {
        let own = finished.iter().find(|task| task.service == service.id);
        // Without a saved task, a global job or a failed migration would run again.
        let mode = service.spec.mode;
        let has_donor = rules.setup.donor.is_some();
        if has_donor {
            // The services follow the donor's data.
            let mut task = TaskSpec::clone(&service.spec.task);
            task.placement.constraints.clear();
            service.spec.task = task.into();
        }
        if has_donor
            || mode == ServiceMode::GlobalJob
            || (own.is_none() && has_ended(basis, service))
        {
            service.spec.mode = if mode.is_job() {
                ServiceMode::ReplicatedJob {
                    max_concurrent: 1,
                    total_completions: 0,
                }
            } else {
                ServiceMode::Replicated { replicas: 0 }
            };
        }
        service.id = fork::service_id(service.id, ServiceId::from_random(rng.random()));
        service.spec = rules.service(&service.spec, ids)?;
        (service.endpoint, service.extensions) = Default::default();

        // A fork's service has one task.
        if let Some(mut task) = own.cloned() {
            task.service = service.id;
            task.service_name.clone_from(&service.spec.name);
            task.service_labels = service.spec.labels.clone().into();
            saved.tasks.push(task);
        }
    }
    Ok(())
}

/// Returns the fork's entries for the data that deployments have carried over to another name.
fn aliases(basis: &State, rules: &Rules) -> String {
    let mut entries = data::entries(basis, &rules.source);
    entries.retain(|entry| !entry.alias.is_empty());
    for entry in &mut entries {
        for name in [&mut entry.alias, &mut entry.source, &mut entry.service] {
            if !name.is_empty() && !name.starts_with('/') {
                *name = rules.rename(name);
            }
        }
    }
    serde_json::json!(entries).to_string()
}

/// Describes what the fork lacks, in comparison with its source.
pub(super) fn notes(state: &State, fork: &Fork) -> Vec<String> {
    let mut notes = Vec::new();
    for service in sources::members(state, &fork.source, &fork.setup) {
        let mut dropped = fork::changes(&service.spec);
        if service
            .replicas()
            .map_or_else(|| !service.spec.mode.is_job(), |count| count > 1)
        {
            dropped.push("further replicas");
        }
        if state.nodes().any(|node| {
            node.description
                .extensions
                .task_volumes
                .contains(&service.id)
        }) {
            dropped.push("anonymous volumes, which end with their task");
        }
        if !dropped.is_empty() {
            notes.push(format!(
                "dropped from {}: {}",
                service.spec.name,
                dropped.join(", ")
            ));
        }
    }

    notes.sort();
    notes.extend(
        fork.empty
            .iter()
            .map(|name| format!("starts empty: {name}")),
    );
    notes
}
