//! Finds the values that a repository lacks, and turns a person's answers into variables.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::wire::{VariableChange, VariableSpec, VariableUpdate};
use shoal_compose::{
    Sources,
    stored::{INDIRECT, TESTED, is_local, parse_env_file},
    variables::find,
};
use shoal_types::{object::Sensitive, unattended::Report};

use crate::{
    error::{Error, Result},
    ops::remove::purge,
    plan::variables::{recipients::NO_FILE, set::check_new_name},
    run::context::Context,
    translate::variables::load,
};

/// Adds the variables and env files that neither the checkout nor the cluster has to `report`.
pub async fn find_missing(
    cx: &Context,
    sources: &Sources,
    name: &str,
    report: &mut Report,
) -> Result {
    let stored = cx.variables(name).await?;
    let read = |assumes_variables| {
        let mut sources = sources.clone();
        sources.assumes_variables = assumes_variables;
        load(&sources, Some(name), None, stored.clone(), &drop)
    };
    let (loaded, assumed) = (read(false)?, read(true)?);

    // Only a value in a service's environment can stay hidden from the deployment.
    let found = &loaded.report.variables;
    let is_read = |name: &str| {
        let mut keys = found
            .uses
            .values()
            .filter_map(|uses| uses.fixed.get(name))
            .flatten();
        keys.any(|key| ![INDIRECT, TESTED].contains(&key.as_str()))
            || assumed.report.unset_variables().contains(name)
    };
    let hidden = stored
        .iter()
        .filter(|own| own.value.is_none())
        .map(|own| own.spec.name.as_str());
    let files = loaded
        .project
        .secrets
        .values()
        .chain(loaded.project.configs.values());
    let contents = files
        .map(|file| file.environment.as_str())
        .filter(|name| !name.is_empty() && loaded.local_variable(name).is_none());
    let unset = loaded
        .report
        .unset_variables()
        .into_iter()
        .chain(contents)
        .filter(|name| *name != "HOME" && !is_local(name) && find(&stored, "", name).is_none());
    report.missing_variables = unset
        .chain(hidden.filter(|name| is_read(name)))
        .map(|name| (name.to_owned(), is_read(name)))
        .collect();

    let files = assumed
        .report
        .variables
        .missing
        .iter()
        .filter(|(file, is_required)| {
            **is_required && stored.iter().all(|own| own.spec.file != **file)
        });
    report.missing_env_files = files.map(|(file, _)| file.clone()).collect();
    Ok(())
}

/// The values for the missing variables and env files.
#[derive(Default)]
pub struct Answers {
    values: BTreeMap<String, VariableChange>,
    /// The env files whose whole content is known.
    files: BTreeSet<String>,
}

impl Answers {
    /// The variables of this process are never expanded, because it may be a daemon.
    pub fn add_file(&mut self, path: &str, content: &str) -> Result {
        self.files.insert(path.to_owned());
        for (name, (value, inputs)) in parse_env_file(path, content, &|_| None)? {
            if let Some(other) = self.values.get(&name) {
                return Err(Error::message(format!(
                    "{name} is in both {} and {path}. In a checkout, store each file with: shoal project env set --from-file FILE",
                    other.spec.file
                )));
            }
            if !is_local(&name) {
                let spec = VariableSpec {
                    name: name.clone(),
                    file: path.to_owned(),
                    inputs,
                    ..VariableSpec::default()
                };
                self.values.insert(
                    name,
                    VariableChange {
                        spec,
                        value: Some(Sensitive(value)),
                        ..VariableChange::default()
                    },
                );
            }
        }
        Ok(())
    }

    /// The variable reaches only the services that refer to it. Files must be added first. Without
    /// a `value`, the stored one stays.
    pub fn add_variable(&mut self, name: &str, value: Option<&str>, is_plain: bool) -> Result {
        check_new_name(name, "the form")?;
        if let Some(value) = value {
            let spec = VariableSpec {
                name: name.to_owned(),
                file: NO_FILE.to_owned(),
                ..VariableSpec::default()
            };
            let change = self
                .values
                .entry(name.to_owned())
                .or_insert_with(|| VariableChange {
                    spec,
                    ..VariableChange::default()
                });
            change.value = Some(Sensitive(value.to_owned()));
        }
        if let Some(change) = self.values.get_mut(name) {
            change.spec.is_plain |= is_plain;
        }
        Ok(())
    }

    /// Describes what a new project would get although nobody has entered or been shown it: the
    /// volumes and variables that a removed project of its name has left.
    pub async fn leftovers(&self, cx: &Context, name: &str) -> Result<Vec<String>> {
        let stored = cx.variables(name).await?;
        let unseen = stored.iter().map(|own| &own.spec).filter(|own| {
            own.file != NO_FILE
                && !self.files.contains(&own.file)
                && !self.values.contains_key(&own.name)
        });
        let names: BTreeSet<&str> = unseen.map(|own| own.name.as_str()).collect();

        let mut found = Vec::new();
        if purge::has_volumes(cx, name).await? {
            found.push("the volumes of a removed project, with their data".to_owned());
        }
        if !names.is_empty() {
            found.push(format!(
                "the stored variables {}",
                Vec::from_iter(names).join(", ")
            ));
        }
        Ok(found)
    }

    /// Stores the answers for a project without services. Returns the earlier answers that remain.
    pub async fn store(self, cx: &Context, name: &str) -> Result<Vec<VariableSpec>> {
        let before = cx.variables(name).await?;
        let others = before
            .iter()
            .map(|old| old.spec.clone())
            .filter(|old| old.file == NO_FILE && !self.values.contains_key(&old.name))
            .collect();
        // A line that was deleted from a file must not be deployed.
        let deleted = before
            .iter()
            .map(|old| &old.spec)
            .filter(|old| self.files.contains(&old.file) && !self.values.contains_key(&old.name));
        let mut changes: Vec<_> = deleted
            .map(|old| VariableChange {
                spec: old.clone(),
                ..VariableChange::default()
            })
            .collect();
        changes.extend(self.values.into_values());
        let update = VariableUpdate { changes };
        if update.changes.is_empty() {
            return Ok(others);
        }

        // A removed project keeps its variables, which may be the only key to its volumes.
        let after = cx.check_variables(name, &update).await?;
        if let Some(old) = before
            .iter()
            .find(|old| after.iter().all(|new| new.id != old.id))
            && purge::has_volumes(cx, name).await?
        {
            return Err(Error::message(format!(
                "{name} has the volumes of a removed project, and another value of {0}. Choose another name, or replace the value with: shoal project -p {name} env set {0}",
                old.spec.name
            )));
        }
        cx.update_variables(name, &update).await?;
        Ok(others)
    }
}
