//! What a project's Compose files add to its containers: the command and the variables of the next
//! deployment, and the spelling of its services. They never change what runs.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use shoal_api_types::wire::{DriverConfig, VariableChange};
use shoal_project::{
    model::{
        spec,
        variables::{Uses, uses::key_of},
    },
    text::printable,
    translate::migration_record::{Record, log_digest},
};

use super::{
    plan::Project,
    protocol::{Entry, fields, items},
    storage::Storage,
};
use crate::json::text;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Definition {
    pub(super) directory: String,
    /// The value for [`Record::commit`].
    pub(super) commit: Option<String>,
    /// The flags of `shoal deploy` in that directory, each after a space.
    pub(super) flags: String,
    pub(super) variables: Vec<VariableChange>,
    pub(super) services: BTreeMap<String, Written>,
    /// What the next deployment must provide.
    pub(super) omitted: Vec<String>,
}

/// How the files write one service.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Written {
    /// The fields of `Config`, the variables and the labels that they set.
    pub(super) fields: BTreeSet<String>,
    pub(super) variables: BTreeSet<String>,
    pub(super) labels: BTreeSet<String>,
    /// The aliases in `links`.
    pub(super) links: BTreeSet<String>,
    /// The variables that they list without a value.
    pub(super) unset: Vec<String>,
    /// Docker shows `restart: "no"` like a missing key.
    pub(super) never_restarts: bool,
    pub(super) logging: Option<DriverConfig>,
    /// The names and targets of the secrets and configs, by their paths in the container.
    pub(super) secrets: BTreeMap<String, (String, String)>,
    pub(super) configs: BTreeMap<String, (String, String)>,
    /// The value for [`Record::sources`].
    pub(super) sources: Vec<String>,
    /// The value for [`Record::build`].
    pub(super) build: Option<String>,
}

impl Written {
    /// Returns `image` without the defaults that the files repeat, so that the service lists them.
    pub(super) fn inherited(&self, image: &Value) -> Value {
        let mut image = image.clone();
        if let Some(config) = image["Config"].as_object_mut() {
            config.retain(|field, _| !self.fields.contains(field));
        }
        if let Some(entries) = image["Config"]["Env"].as_array_mut() {
            entries.retain(|entry| !self.variables.contains(key_of(text(entry, ""))));
        }
        if let Some(labels) = image["Config"]["Labels"].as_object_mut() {
            labels.retain(|key, _| !self.labels.contains(key));
        }
        image
    }
}

/// Adds what the next deployment needs to a described project or stack.
pub(super) fn apply(project: &mut Project, storage: &mut Storage<'_>) {
    let (name, unknown) = (&project.entry.project, Definition::default());
    let definition = storage.survey.definitions.get(name).unwrap_or(&unknown);
    storage.omitted.extend(
        definition
            .omitted
            .iter()
            .map(|what| format!("{name}: {what}")),
    );
    project.variables.clone_from(&definition.variables);
    if project.entry.containers.is_empty() {
        project.entry.advice = format!(
            "with the stack's files and variables, to keep the data: shoal stack deploy --resolve-image changed -c FILE {name}"
        );
    } else if !definition.directory.is_empty() {
        project.entry.advice = format!(
            "from {} or your copy of it, to keep the data: shoal deploy -p {name}{}",
            definition.directory, definition.flags
        );
    }

    for spec in project.entry.starts.iter_mut().map(|start| &mut start.spec) {
        let written = spec
            .name
            .strip_prefix(&format!("{name}_"))
            .and_then(|key| definition.services.get(key));
        let volumes = spec::mounts(spec)
            .iter()
            .filter(|mount| mount.kind == "volume");
        let declared = project
            .images
            .get(&spec.name)
            .into_iter()
            .flat_map(|image| fields(&image["Config"]["Volumes"]));
        let next_image = project.images.get(&spec.name).into_iter();
        let inherited = next_image
            .flat_map(|image| items(&image["Tagged"]["Config"]["Env"]))
            .map(|entry| key_of(text(entry, "")).to_owned())
            .filter(|key| written.is_none_or(|written| !written.variables.contains(key)));
        let record = Record {
            inherited: inherited.collect(),
            is_original: true,
            commit: definition.commit.clone(),
            advice: project.entry.advice.clone(),
            sources: written
                .map(|written| written.sources.clone())
                .unwrap_or_default(),
            logging: log_digest(
                written
                    .map_or(&spec.task_template.log_driver, |written| &written.logging)
                    .as_ref(),
            ),
            volumes: volumes.map(|mount| mount.target.clone()).collect(),
            declared: declared.map(|(target, _)| target.clone()).collect(),
            build: written.and_then(|written| written.build.clone()),
        };
        record.store(spec);

        if let Some(written) = written {
            let entries = &mut spec.container_mut().env;
            for key in &written.unset {
                if entries.iter().all(|entry| key_of(entry) != key) {
                    entries.push(key.clone());
                }
            }
            // A variable of the shell must not reach all services that read `.env`.
            let names = definition
                .variables
                .iter()
                .map(|variable| variable.spec.name.clone());
            let withheld = names
                .filter(|name| !written.variables.contains(name))
                .collect();
            Uses {
                withheld,
                ..Uses::default()
            }
            .store(spec);
        }
    }
}

/// Returns the line with the command for the next deployment.
pub(super) fn advice(entry: &Entry) -> String {
    match entry.advice.as_str() {
        "" => format!(
            "Deploy changes under the same name, to keep the data: shoal deploy -p {}\n",
            entry.project
        ),
        advice => format!("Deploy changes {}\n", printable::one_line(advice)),
    }
}
