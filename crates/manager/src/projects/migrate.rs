//! Converts the projects of earlier releases. See [`shoal_raft_store::migrate`] for their shapes.
//!
//! The leader converts each project with one command, once all managers can read it. A new leader
//! continues with those that remain. Restore points and deployment records stay as they are stored,
//! and are converted when they are read.
//!
//! A held spec has its hidden settings in the API's format. This is therefore the only module of
//! the manager that uses that format.

use std::{sync::Arc, time::Duration};

use serde::Deserialize;
use shoal_api_types::{
    convert::{self, options, traefik},
    wire,
};
use shoal_raft_store::{
    Change, Command, State, Store,
    migrate::{self, MIGRATION_LABELS, NO_NODE_CONSTRAINTS, RENAME_LABEL, STOPPED_LABEL, has_hold},
};
use shoal_types::{
    NetworkId, ServiceId,
    object::{SavedProject, Service},
    spec::{ServiceMode, ServiceSpec, Zone, stack_of},
    text::error_chain,
};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::{ControlError, backups::commit, resolve_forward_auth};

const RETRY: Duration = Duration::from_secs(10);

/// Runs for one term of leadership, until it is dropped.
pub(crate) async fn run(store: &Store) {
    let mut states = store.watch();
    let has_work = |state: &Arc<State>| !migrate::pending(state).is_empty();

    while states.wait_for(has_work).await.is_ok() {
        let (state, mut has_failed) = (store.state(), false);
        for stack in migrate::pending(&state) {
            match commit(store, &|state| project(state, stack)).await {
                Ok(()) => info!(stack, "converted a project of an earlier release"),
                Err(error) => {
                    warn!(
                        stack,
                        error = error_chain(&error),
                        "failed to convert a project"
                    );
                    has_failed = true;
                }
            }
        }
        if has_failed {
            sleep(RETRY).await;
        }
    }
}

/// Returns whether the services of `stack` can be held and released.
pub fn is_finished(state: &State, stack: &str) -> bool {
    !migrate::has_labelled_hold(state, stack)
}

/// Returns the objects of a backup in their current shapes.
pub(crate) fn backup(mut state: State) -> Result<State, String> {
    let earlier = state.clone();
    for stack in migrate::pending(&earlier) {
        let failed = |error: ControlError| format!("failed to convert project {stack}: {error}");
        let command = Command {
            at: state.clock(),
            changes: project(&state, stack).map_err(failed)?,
        };
        let applied = state.apply(state.version(), &command);
        applied.map_err(|error| failed(error.into()))?;
    }
    Ok(state)
}

/// Returns the command that converts `stack`, which is empty if that is done. It includes the other
/// name of an unfinished rename, because the labels of both names together determine their hold.
pub(super) fn project(state: &State, stack: &str) -> Result<Vec<Change>, ControlError> {
    if !migrate::pending(state).contains(stack) {
        return Ok(Vec::new());
    }

    let (hold, mut changes) = (state.hold_of(stack), Vec::new());
    for name in hold
        .as_ref()
        .map_or_else(|| vec![stack], |own| own.projects(stack))
    {
        // The new name of a rename is free if it has no services.
        if name == stack || state.hold_of(name).is_some() {
            changes.push(migrate::store(state, name));
        }
        for old in migrate::labelled_services(state) {
            if stack_of(&old.spec.labels) == Some(name) {
                let new = service(state, old)?;
                changes.push(Change::MigrateService {
                    id: old.id,
                    version: old.meta.version,
                    spec: Box::new(new.spec),
                    previous: new.previous.map(|previous| previous.spec),
                    held: new.extensions.held,
                });
            }
        }
    }
    Ok(changes)
}

/// Returns the objects of a restore point in their current shapes.
pub(crate) fn saved_project(state: &State, saved: &SavedProject) -> SavedProject {
    let mut project = saved.clone();
    for own in &mut project.services {
        // The restore refuses a service that still has the label.
        if let Ok(converted) = service(state, own) {
            *own = converted;
        }
    }
    project
}

/// Refuses a spec with the labels in which earlier releases stored a hold. Its conversion
/// would apply the settings in the label without the checks of a token.
pub(crate) fn check_labels(
    state: &State,
    id: Option<ServiceId>,
    spec: &ServiceSpec,
) -> Result<(), ControlError> {
    let stored = id.and_then(|id| state.service(&id));
    let is_new = |key: &&&str| {
        spec.labels.get(**key).is_some_and(|text| {
            stored.is_none_or(|stored| stored.spec.labels.get(**key) != Some(text))
        })
    };
    match migrate::HOLD_LABELS.iter().find(is_new) {
        None => Ok(()),
        Some(label) => Err(ControlError::invalid(
            "Labels",
            format!(
                "the label {label} is no longer supported: to stop, rename or migrate a project, install Shoal {} on the client",
                env!("CARGO_PKG_VERSION")
            ),
        )),
    }
}

fn service(state: &State, old: &Service) -> Result<Service, ControlError> {
    let mut new = old.clone();
    if let Some(previous) = &mut new.previous {
        // Such a spec of a rename or a migration may lack its mounts, so no rollback may run it.
        let labels = &previous.spec.labels;
        if has_hold(labels) && !labels.contains_key(STOPPED_LABEL) {
            new.previous = None;
        } else {
            *previous.spec = released(state, &previous.spec)?;
        }
    }
    if !has_hold(&old.spec.labels) {
        return Ok(new);
    }

    new.extensions.held = migrate::effect(old);
    new.spec = released(state, &old.spec)?;
    Ok(new)
}

/// Returns `old` with the settings that its hold has hidden. Only the fields that a hold has changed
/// are replaced, because the API's format lacks others, such as the marks of a deploy token.
fn released(state: &State, old: &ServiceSpec) -> Result<ServiceSpec, ControlError> {
    if !has_hold(&old.labels) {
        return Ok(old.clone());
    }
    let invalid = |error: convert::SpecError| {
        ControlError::precondition(format!("service {} has an invalid hold: {error}", old.name))
    };

    let mut shown = convert::service_spec_out(old, false);
    release(&mut shown);
    let full = convert::service_spec(shown, None, &Resolve(state)).map_err(invalid)?;

    let mut spec = old.clone();
    (spec.labels, spec.mode, spec.endpoint) = (full.labels, full.mode, full.endpoint);
    if !matches!(spec.mode, ServiceMode::Replicated { .. }) {
        spec.task
            .container
            .mounts
            .clone_from(&full.task.container.mounts);
        spec.task
            .placement
            .constraints
            .clone_from(&full.task.placement.constraints);
        spec.task.restart.clone_from(&full.task.restart);
    }

    let (own, full) = (&mut spec.extensions, full.extensions);
    (own.client_diff, own.schedule, own.autoscale) =
        (full.client_diff, full.schedule, full.autoscale);
    (own.group_with, own.protects_volumes) = (full.group_with, full.protects_volumes);
    if old.labels.contains_key(RENAME_LABEL) {
        own.has_pages = full.has_pages;
        own.routes = options::routes(&spec.labels).unwrap_or_default();
        let reads_traefik = state
            .cluster()
            .is_some_and(|own| own.extensions.router.traefik_labels);
        if reads_traefik && options::route_labels(&spec.labels).next().is_none() {
            spec.extensions.routes = traefik::routes(&spec.labels).unwrap_or_default();
        }
        resolve_forward_auth(state, None, &mut spec);
    }
    Ok(spec)
}

/// The settings that a stop or a rename has moved into its label.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Hidden {
    replicas: Option<u64>,
    labels: wire::Map,
    ports: Vec<wire::PortConfig>,
    mounts: Vec<wire::Mount>,
}

/// Removes the hold from a spec in the API's format, such as one in the record of a deployment.
pub fn release(spec: &mut wire::ServiceSpec) {
    if !has_hold(&spec.labels) {
        return;
    }

    let label = [RENAME_LABEL, STOPPED_LABEL].map(|key| spec.labels.remove(key));
    let mut texts = label.into_iter().flatten();
    let found: Option<Hidden> = texts.find_map(|text| serde_json::from_str(&text).ok());
    // A migration hides nothing. Its client sends the real spec before the release.
    let (has_replicas, hidden) = (found.is_some(), found.unwrap_or_default());
    spec.labels.extend(hidden.labels);
    spec.labels.retain(|key, _| {
        !MIGRATION_LABELS.contains(&key.as_str()) && !migrate::HOLD_LABELS.contains(&key.as_str())
    });

    spec.container_mut().mounts.extend(hidden.mounts);
    if !hidden.ports.is_empty() {
        spec.endpoint_spec.get_or_insert_default().ports = hidden.ports;
    }
    if let Some(mode) = spec
        .mode
        .replicated
        .as_mut()
        .filter(|own| own.replicas == Some(0))
        && has_replicas
    {
        mode.replicas = hidden.replicas;
    }
    if let Some(placement) = &mut spec.task_template.placement {
        placement
            .constraints
            .retain(|text| !NO_NODE_CONSTRAINTS.contains(&text.as_str()));
    }
}

struct Resolve<'a>(&'a State);

impl convert::Resolve for Resolve<'_> {
    /// The converted spec keeps its stored networks, and those of a restore point may be gone.
    fn network(&self, reference: &str) -> Option<NetworkId> {
        let named = || Some(self.0.network_named(reference)?.id);
        reference
            .parse()
            .ok()
            .or_else(named)
            .or(Some(NetworkId::HOST))
    }

    fn time_zone(&self, name: &str) -> Option<Zone> {
        Zone::named(name)
    }
}
