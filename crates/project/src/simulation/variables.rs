//! Stores variables as `shoal project env set` does.

use std::{collections::BTreeMap, mem::take};

use shoal_api_types::{
    client::DataKind,
    wire::{SecretSpec, Variable, VariableChange, VariableOccurrence, VariableSpec},
};
use shoal_compose::{
    Sources, environments::Outline, stored::read_env_file, variables::uses::environment,
};
use shoal_types::object::Sensitive;

use super::{STACK, World, cluster::Cluster, edits::Project};
use crate::plan::variables::{change::Current, set};

/// Returns a line of `file`, or an argument if `file` is empty.
pub(crate) fn given(name: &str, value: &str, file: &str) -> VariableChange {
    VariableChange {
        spec: VariableSpec {
            name: name.to_owned(),
            file: file.to_owned(),
            overrides: file.is_empty(),
            ..VariableSpec::default()
        },
        value: Some(Sensitive(value.to_owned())),
        ..VariableChange::default()
    }
}

impl Cluster {
    pub(crate) fn change_variable(&mut self, change: &VariableChange) {
        let VariableSpec { name, service, .. } = &change.spec;
        self.variables
            .retain(|old| old.spec.name != *name || old.spec.service != *service);
        let Some(Sensitive(value)) = &change.value else {
            return;
        };

        let secret = SecretSpec {
            name: format!("env.{name}.{value}"),
            data: value.as_str().into(),
            ..SecretSpec::default()
        };
        let id = self.store(DataKind::Secret, &secret);
        self.variables.push(Variable {
            id,
            secret_name: secret.name,
            spec: change.spec.clone(),
            ..Variable::default()
        });
        self.locate_variables();
    }

    /// Finds the stored values in the services' environments, as the leader does.
    pub(crate) fn locate_variables(&mut self) {
        for variable in &mut self.variables {
            let value = variable.secret_name.rsplit('.').next().unwrap();
            let found = self.stack.services.iter().filter_map(|service| {
                environment(&service.spec).iter().find_map(|entry| {
                    let (key, text) = entry.split_once('=')?;
                    let start = text.find(value)?;
                    Some(VariableOccurrence {
                        service: service.spec.name.clone(),
                        key: key.to_owned(),
                        start: start as u64,
                        end: (start + value.len()) as u64,
                    })
                })
            });
            variable.occurrences = found.collect();
        }
    }
}

impl World<'_> {
    /// Stores `given` and updates the services, which should then run as `project`.
    pub(crate) fn set(&mut self, given: &[VariableChange], project: Project) {
        let cluster = &mut self.cluster;
        let (changes, _) = set::changes(
            &STACK,
            &[String::new()],
            given,
            &cluster.variables,
            &cluster.stack.services,
            BTreeMap::new(),
        )
        .unwrap();
        for change in &changes {
            cluster.change_variable(change);
        }

        let current = Current {
            now: cluster.stack.clone(),
            history: take(&mut cluster.history),
        };
        let (plan, names) = current.plan(&STACK, &changes, &cluster.variables).unwrap();
        cluster.history = current.history;

        assert!(self.execute(&plan));
        self.commit(&names, project);
    }

    /// Imports an env file of the deployed checkout into production, which must change no task.
    pub(crate) fn import(&mut self, file: &str) {
        self.log.push(format!("import {file}"));
        let compose = self.live.write(self.root, self.live.files());
        let path = compose.with_file_name(file).display().to_string();
        let outline = Outline::read(&Sources::of(&compose)).unwrap();
        if let Err(error) = outline.check_import(None, STACK.0, &path) {
            return assert_eq!(file, ".env.staging", "false alarm: {error}");
        }

        let lines = read_env_file(&path).unwrap().into_iter();
        let lines: Vec<_> = lines
            .map(|(name, (value, _))| given(&name, &value, file))
            .collect();
        let before = self.cluster.stack.services.clone();
        self.set(&lines, self.live.clone());

        self.application.check(&self.cluster, &self.live);
        for old in before {
            let new = &self.cluster.stack.service(&old.spec.name).unwrap().spec;
            assert_eq!(
                new.task_template, old.spec.task_template,
                "{} restarts",
                new.name
            );
        }
    }
}
