//! Keeps a service without tasks, ports and routes while its project is renamed.
//!
//! The service is not removed, because its anonymous volumes belong to its ID. A label has what is
//! needed to start it again, so an interrupted rename needs no other record.

use std::mem::take;

use serde::{Deserialize, Serialize};
use shoal_api_types::{
    convert::options,
    wire::{Map, Mount, PortConfig, Service, ServiceSpec, TaskSpec},
};

use crate::engine::error::{CliError, Result};

const LABEL: &str = "shoal-stack.rename";
const NO_NODE: &str = "node.id==project-renamed";
/// The starts of the labels that attract requests or create tasks.
const ACTIVE: [&str; 4] = [
    "shoal.route",
    "traefik.",
    options::AUTOSCALE,
    options::SCHEDULE,
];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    /// The new service's volumes may be incomplete.
    #[default]
    Copying,
    /// All volumes have arrived.
    Copied,
    /// The other project has the current data.
    Replaced,
    /// The rename was undone before the copy was complete.
    Cancelled,
}

impl Phase {
    pub(crate) fn is_final(self) -> bool {
        matches!(self, Self::Replaced | Self::Cancelled)
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Hold {
    /// The project's other name.
    pub(crate) other: String,
    pub(crate) phase: Phase,
    replicas: Option<u64>,
    labels: Map,
    ports: Vec<PortConfig>,
    mounts: Vec<Mount>,
}

impl Hold {
    pub(crate) fn of(spec: &ServiceSpec) -> Option<Self> {
        serde_json::from_str(spec.labels.get(LABEL)?).ok()
    }
}

pub(crate) fn hold(spec: &ServiceSpec, other: &str, phase: Phase) -> ServiceSpec {
    let mut spec = release(spec);
    let mut hold = Hold {
        other: other.to_owned(),
        phase,
        ..Hold::default()
    };
    let is_active = |(key, _): &(String, _)| ACTIVE.iter().any(|start| key.starts_with(start));
    (hold.labels, spec.labels) = take(&mut spec.labels).into_iter().partition(is_active);
    if let Some(endpoint) = &mut spec.endpoint_spec {
        hold.ports = take(&mut endpoint.ports);
    }

    if let Some(replicated) = &mut spec.mode.replicated {
        hold.replicas = replicated.replicas.replace(0);
    } else {
        // With its volumes or links, the constraint would apply to the service's whole group.
        hold.mounts = take(&mut spec.container_mut().mounts);
        hold.labels
            .extend(spec.labels.remove_entry(options::GROUP_WITH));
        let placement = spec.task_template.placement.get_or_insert_default();
        placement.constraints.push(NO_NODE.to_owned());
    }

    spec.labels
        .insert(LABEL.to_owned(), serde_json::json!(hold).to_string());
    spec
}

/// The inverse of [`hold`].
pub(crate) fn release(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    let Some(hold) = Hold::of(&spec) else {
        return spec;
    };

    spec.labels.remove(LABEL);
    spec.labels.extend(hold.labels);
    spec.container_mut().mounts.extend(hold.mounts);
    if !hold.ports.is_empty() {
        spec.endpoint_spec.get_or_insert_default().ports = hold.ports;
    }
    if let Some(replicated) = &mut spec.mode.replicated {
        replicated.replicas = hold.replicas;
    }
    if let Some(placement) = &mut spec.task_template.placement {
        placement.constraints.retain(|text| text != NO_NODE);
    }
    spec
}

pub(crate) fn has_no_node(task: &TaskSpec) -> bool {
    task.constraints().iter().any(|text| text == NO_NODE)
}

/// Fails if a task of the stack would start on outdated or incomplete data.
pub(crate) fn check(stack: &str, services: &[Service]) -> Result {
    let Some(Hold { other, phase, .. }) =
        services.iter().find_map(|service| Hold::of(&service.spec))
    else {
        return Ok(());
    };
    Err(CliError::message(if phase.is_final() {
        format!(
            "project {stack} is now called {other}: set name: {other} in the Compose file, or pass --project-name {other}"
        )
    } else {
        format!(
            "the rename of {other} is unfinished: run shoal project -p {other} rename {stack} again, or add --undo"
        )
    }))
}
