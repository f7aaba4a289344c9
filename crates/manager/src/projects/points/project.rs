//! Saves the objects of a project, and computes the changes that return to them.

use std::collections::{BTreeMap, BTreeSet};

use rand::{Rng, RngExt as _};
use shoal_raft_store::{Change, State};
use shoal_types::{
    Id, NetworkId, ObjectId,
    image::repository_of,
    object::{
        File, HistoryEntry, HistoryResult, Named, NamedKind, Network, RunOutcome, SavedProject,
        Service, Task, Volume, project::DataEntry,
    },
    spec::stack_of,
};

use crate::{
    control::{ControlError, network::new_network, validate},
    draft::Draft,
    projects::{
        deployments::{self, data},
        migrate,
    },
    recovery::{finished_task, finished_tasks},
};

type Networks = BTreeMap<NetworkId, NetworkId>;

/// Returns the objects that `stack` has in `state`, with the records of `volumes`.
pub(crate) fn save<'a>(
    state: &State,
    stack: &str,
    volumes: impl Iterator<Item = &'a String>,
) -> SavedProject {
    let services = || {
        state
            .services_in_stack(stack)
            .filter(|service| !service.spec.is_one_off())
    };
    let specs: Vec<_> = services().map(|service| &service.spec).collect();
    let used = deployments::record_of(&specs, String::new());
    let networks: BTreeSet<_> = specs
        .iter()
        .flat_map(|spec| &spec.task.networks)
        .map(|own| own.network)
        .collect();

    let mut history = deployments::history(state, stack, state.clock()).into_iter();
    let live = history.rfind(|entry| entry.result == HistoryResult::Deployed);

    SavedProject {
        services: services()
            .map(|service| Service {
                previous: None,
                update: None,
                ..Service::clone(service)
            })
            .collect(),
        tasks: services()
            .flat_map(|service| finished_tasks(state, service))
            .cloned()
            .collect(),
        networks: networks
            .iter()
            .filter_map(|id| Some(Network::clone(state.network(id)?)))
            .collect(),
        secrets: headers(state, stack, &used.files),
        configs: headers(state, stack, &used.files),
        volumes: volumes
            .filter_map(|name| Some(Volume::clone(state.volume(name)?)))
            .collect(),
        images: used.images,
        deployment: deployments::records(state, stack)
            .pop()
            .map(|record| record.body.clone()),
        commit: live.and_then(|entry| entry.commit),
        data_entries: serde_json::json!(data::entries(state, stack)).to_string(),
    }
}

/// Returns the stack's current files and those that are `used`, without their content.
fn headers<K: NamedKind<Body = File>>(
    state: &State,
    stack: &str,
    used: &BTreeSet<ObjectId>,
) -> Vec<Named<K>> {
    let files = state
        .list::<K>()
        .filter(|file| is_current_in(file, stack) || used.contains(&file.id.erase()));
    files
        .map(|file| Named {
            body: File::default(),
            ..Named::clone(file)
        })
        .collect()
}

pub(super) fn is_current_in<K: NamedKind>(file: &Named<K>, stack: &str) -> bool {
    stack_of(&file.labels) == Some(stack) && !file.extensions.replaced
}

/// Adds the `files` that only the `backup` still has. They replace nothing yet.
pub(super) fn import<K: NamedKind>(
    draft: &mut Draft,
    backup: &State,
    files: &[Named<K>],
) -> Result<(), ControlError> {
    for file in files.iter().filter_map(|file| backup.get(file.id)) {
        if draft.state.get(file.id).is_none() {
            let mut file = Named::clone(file);
            file.extensions.replaced |= file.extensions.variable.is_some()
                || draft.state.get_by_name::<K>(&file.name).is_some();
            draft.push(Change::create_named(file))?;
        }
    }
    Ok(())
}

/// Replaces the objects of `stack` with those of `project`, and adds `entry` to its history.
///
/// All services are removed first, because the saved ones may need their ports and hosts. These
/// keep their IDs, which their anonymous volumes are named after.
pub(crate) fn install(
    draft: &mut Draft,
    stack: &str,
    project: &SavedProject,
    entry: HistoryEntry,
    rng: &mut impl Rng,
) -> Result<(), ControlError> {
    let before = draft.state.clone();
    // An earlier release may have started the restore.
    let project = &migrate::saved_project(&before, project);
    for service in before.services_in_stack(stack) {
        draft.push(Change::RemoveService { id: service.id })?;
        for task in before
            .tasks_of(service.id)
            .filter(|task| task.status.state.is_terminal())
        {
            draft.push(Change::RemoveTask { id: task.id })?;
        }
    }

    install_files(draft, stack, &project.secrets)?;
    install_files(draft, stack, &project.configs)?;
    let networks = install_networks(draft, &project.networks)?;

    for saved in &project.services {
        let service = revived(&before, saved, &networks, draft);
        let name = &saved.spec.name;
        let refused = |error: ControlError| {
            ControlError::precondition(format!("service {name} cannot be restored: {error}"))
        };
        validate::service(&draft.state, None, &service.spec).map_err(refused)?;
        draft
            .push(Change::ImportService(Box::new(service)))
            .map_err(|error| refused(error.into()))?;
    }
    for saved in &project.tasks {
        let task = finished_task(draft.state.existing_service(saved.service)?, saved);
        let id = draft.new_task_id(rng);
        draft.push(Change::CreateTask(Box::new(Task { id, ..task })))?;
    }

    let entries: Vec<DataEntry> = serde_json::from_str(&project.data_entries).unwrap_or_default();
    let mut changes = Vec::from_iter(data::update(&draft.state, stack, &entries));
    if let Some(mut record) = project.deployment.clone() {
        record.services.0 = with_networks(&record.services.0, &networks);
        changes.extend(deployments::record_restore(
            &draft.state,
            stack,
            Id::from_random(rng.random()),
            &record,
            entry,
        ));
    }
    for change in changes {
        draft.push(change)?;
    }
    Ok(())
}

/// Gives the names back to the stack's `saved` files, and unsets the variables that are newer.
fn install_files<K: NamedKind>(
    draft: &mut Draft,
    stack: &str,
    saved: &[Named<K>],
) -> Result<(), ControlError> {
    let before = draft.state.clone();
    let wanted: Vec<_> = saved
        .iter()
        .filter(|file| is_current_in(file, stack) && before.get(file.id).is_some())
        .collect();
    let update = |file: Named<K>| Change::UpdateNamed {
        version: file.meta.version,
        object: file.into(),
    };

    for current in before
        .list_in_stack::<K>(stack)
        .filter(|file| !file.extensions.replaced)
    {
        let is_outdated = match wanted.iter().find(|file| file.name == current.name) {
            Some(file) => file.id != current.id,
            None => current.extensions.variable.is_some(),
        };
        if is_outdated {
            let mut file = Named::clone(current);
            file.extensions.replaced = true;
            draft.push(update(file))?;
        }
    }

    for file in wanted {
        if let Some(stored) = before
            .get(file.id)
            .filter(|stored| stored.extensions != file.extensions)
        {
            let extensions = file.extensions.clone();
            draft.push(update(Named {
                extensions,
                ..Named::clone(stored)
            }))?;
        }
    }
    Ok(())
}

/// Creates the missing networks. Returns the new IDs of those that were created again meanwhile.
fn install_networks(draft: &mut Draft, saved: &[Network]) -> Result<Networks, ControlError> {
    let mut ids = Networks::new();
    for network in saved {
        if let Some(current) = draft.state.network_named(&network.spec.name) {
            ids.insert(network.id, current.id);
        } else {
            let created = new_network(&draft.state, &[], network.id, network.spec.clone())?;
            draft.push(Change::CreateNetwork(Box::new(created)))?;
        }
    }
    Ok(ids)
}

fn with_networks(json: &str, networks: &Networks) -> String {
    networks.iter().fold(json.to_owned(), |json, (old, new)| {
        json.replace(old.as_str(), new.as_str())
    })
}

/// Adapts a saved service to the cluster. `before` still has the service that it replaces.
fn revived(before: &State, saved: &Service, networks: &Networks, draft: &Draft) -> Service {
    let current = before.service_named(&saved.spec.name);
    let mut service = Service {
        spec_version: before.version(),
        err: String::new(),
        ..saved.clone()
    };
    service.extensions.asleep = false;
    service.extensions.runs.end(draft.now, RunOutcome::Replaced);

    // Other stacks may have cached the current addresses, and may have taken the saved ones.
    if let Some(endpoint) = &mut service.endpoint {
        let addresses = current.and_then(|current| current.endpoint.as_ref());
        endpoint.virtual_ips = addresses
            .map(|own| own.virtual_ips.clone())
            .unwrap_or_default();
        endpoint.ports.retain(|port| {
            draft
                .state
                .port_owner(port.protocol, port.published)
                .is_none()
        });
    }

    let (spec, new_id) = (&mut service.spec, |id: NetworkId| {
        networks.get(&id).copied().unwrap_or(id)
    });
    for attachment in &mut spec.task.networks {
        attachment.network = new_id(attachment.network);
    }
    let sysctls = &mut spec.task.extensions.interface_sysctls;
    *sysctls = std::mem::take(sysctls)
        .into_iter()
        .map(|(id, own)| (new_id(id), own))
        .collect();
    if let Some(diff) = &mut spec.extensions.client_diff {
        *diff = with_networks(diff, networks);
    }

    // The node that the saved constraints select may have been retired.
    let texts = &mut spec.task.placement.constraints;
    let constraints = shoal_types::spec::Constraint::parse_all(texts).unwrap_or_default();
    if let Some(current) = current
        && !before
            .nodes()
            .any(|node| constraints.iter().all(|own| own.matches(node)))
    {
        texts.clone_from(&current.spec.task.placement.constraints);
    }

    // The saved credentials may have expired.
    let container = &mut spec.task.container;
    if let Some(newer) = current.map(|current| &current.spec.task.container)
        && newer.registry_auth.is_some()
        && repository_of(&newer.image) == repository_of(&container.image)
    {
        container.registry_auth.clone_from(&newer.registry_auth);
    }
    service
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn constraints_that_no_node_meets_give_way_to_the_current_ones() {
        let mut draft = Draft::new(State::default(), shoal_types::Timestamp::EPOCH);
        for change in testing::cluster_changes() {
            draft.push(change).unwrap();
        }
        draft
            .push(Change::CreateNode(Box::new(testing::node(1))))
            .unwrap();
        let id = testing::service_id(1);
        let spec = Box::new(testing::service_spec(
            "web",
            shoal_types::spec::ServiceMode::Global,
        ));
        draft.push(Change::CreateService { id, spec }).unwrap();

        for (constraint, kept) in [("node.hostname==node-1", 1), ("node.hostname==retired", 0)] {
            let mut saved = Service::clone(draft.state.service(&id).unwrap());
            saved.spec.task.placement.constraints = vec![constraint.to_owned()];

            let service = revived(&draft.state, &saved, &Networks::new(), &draft);
            assert_eq!(service.spec.task.placement.constraints.len(), kept);
        }
    }
}
