//! Keeps a service without tasks while its project is stopped, renamed or migrated.
//!
//! The service is not removed, because its anonymous volumes belong to its ID. A label has what is
//! needed to start it again, so an interrupted operation needs no other record.

use std::mem::take;

use serde::{Deserialize, Serialize};
use shoal_api_types::{
    convert::options,
    wire::{Map, Mount, PortConfig, ServiceSpec, TaskSpec},
};
use shoal_types::object::project::{
    MIGRATION_LABEL, MIGRATION_NO_NODE, RENAME_LABEL, RENAME_NO_NODE, RenamePhase as Phase,
    STOPPED_LABEL, STOPPED_NO_NODE,
};

/// The starts of the labels that create tasks.
const STARTERS: [&str; 2] = [options::AUTOSCALE, options::SCHEDULE];
/// The starts of the labels that attract requests.
const ROUTES: [&str; 2] = ["shoal.route", "traefik."];

/// Why a service is held.
#[derive(Debug, Clone, Copy)]
pub enum Cause<'a> {
    /// The project keeps its ports and routes, so that no other one takes them.
    Stop,
    /// The project with this other name gets the ports and routes.
    Rename(&'a str, Phase),
    /// Like `Rename`, when an undo returns to the other name.
    Undo(&'a str, Phase),
    /// The Docker host with this ID keeps the real spec. Ports and routes would take the traffic
    /// of a Docker on the same server.
    Migration(&'a str),
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Hold {
    /// The project's other name.
    pub other: String,
    pub phase: Phase,
    /// See [`RenameMark::undone`](shoal_types::object::project::RenameMark::undone).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    undone: bool,
    replicas: Option<u64>,
    labels: Map,
    ports: Vec<PortConfig>,
    mounts: Vec<Mount>,
}

impl Hold {
    pub fn of(spec: &ServiceSpec) -> Option<Self> {
        serde_json::from_str(spec.labels.get(RENAME_LABEL)?).ok()
    }
}

pub fn hold(spec: &ServiceSpec, cause: Cause<'_>) -> ServiceSpec {
    let (mut spec, mut hold) = (release(spec), Hold::default());
    let (label, no_node) = match cause {
        Cause::Stop => (STOPPED_LABEL, STOPPED_NO_NODE),
        Cause::Migration(_) => (MIGRATION_LABEL, MIGRATION_NO_NODE),
        Cause::Rename(other, phase) | Cause::Undo(other, phase) => {
            hold.undone = matches!(cause, Cause::Undo(..));
            (hold.other, hold.phase) = (other.to_owned(), phase);
            (RENAME_LABEL, RENAME_NO_NODE)
        }
    };

    let is_put_aside = |(key, _): &(String, _)| {
        let is_among = |starts: &[&str]| starts.iter().any(|start| key.starts_with(start));
        match cause {
            Cause::Stop => is_among(&STARTERS),
            Cause::Rename(..) | Cause::Undo(..) => is_among(&STARTERS) || is_among(&ROUTES),
            Cause::Migration(_) => {
                !key.starts_with("com.docker.stack.")
                    && ![options::COMPOSE, options::VOLUMES].contains(&key.as_str())
            }
        }
    };
    (hold.labels, spec.labels) = take(&mut spec.labels).into_iter().partition(is_put_aside);
    if let Some(endpoint) = &mut spec.endpoint_spec
        && !matches!(cause, Cause::Stop)
    {
        hold.ports = take(&mut endpoint.ports);
    }

    if let Some(replicated) = &mut spec.mode.replicated {
        hold.replicas = replicated.replicas.replace(0);
    } else {
        // With its volumes or links, the constraint would apply to the service's whole group. A
        // migration holds all of that group, and needs the mounts to find the copied volumes.
        if !matches!(cause, Cause::Migration(_)) {
            hold.mounts = take(&mut spec.container_mut().mounts);
        }
        hold.labels
            .extend(spec.labels.remove_entry(options::GROUP_WITH));
        let placement = spec.task_template.placement.get_or_insert_default();
        placement.constraints.push(no_node.to_owned());
    }

    let value = match cause {
        Cause::Migration(origin) => origin.to_owned(),
        Cause::Stop | Cause::Rename(..) | Cause::Undo(..) => serde_json::json!(hold).to_string(),
    };
    spec.labels.insert(label.to_owned(), value);
    spec
}

/// The inverse of [`hold`], for a stop or a rename.
pub fn release(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    let label = [RENAME_LABEL, STOPPED_LABEL]
        .into_iter()
        .find_map(|key| spec.labels.remove(key));
    let Some(hold) = label.and_then(|text| serde_json::from_str::<Hold>(&text).ok()) else {
        return spec;
    };

    spec.labels.extend(hold.labels);
    spec.container_mut().mounts.extend(hold.mounts);
    if !hold.ports.is_empty() {
        spec.endpoint_spec.get_or_insert_default().ports = hold.ports;
    }
    if let Some(replicated) = &mut spec.mode.replicated {
        replicated.replicas = hold.replicas;
    }
    if let Some(placement) = &mut spec.task_template.placement {
        placement.constraints.retain(|text| !is_no_node(text));
    }
    spec
}

pub(crate) fn has_no_node(task: &TaskSpec) -> bool {
    task.constraints().iter().any(|text| is_no_node(text))
}

fn is_no_node(constraint: &str) -> bool {
    [RENAME_NO_NODE, STOPPED_NO_NODE, MIGRATION_NO_NODE].contains(&constraint)
}

pub fn is_held(spec: &ServiceSpec) -> bool {
    [RENAME_LABEL, STOPPED_LABEL, MIGRATION_LABEL]
        .iter()
        .any(|key| spec.labels.contains_key(*key))
}
