//! The variables that files can refer to: the client's environment, then `.env`.

use std::{collections::BTreeMap, path::Path};

use super::{
    dotenv::{self, Variable},
    interpolate::UNSET,
    report::Report,
};
use crate::input_files;

/// The variables from env files. The client's environment takes precedence.
#[derive(Debug, Clone, Default)]
pub(crate) struct Environment {
    variables: BTreeMap<String, String>,
    /// The name from the command line. It overrides `COMPOSE_PROJECT_NAME` from any source.
    pub(super) project_name: Option<String>,
}

impl Environment {
    /// Reads the given env files, or else the project directory's `.env` if it exists.
    pub(super) fn read(files: &[String], directory: &Path, report: &mut Report) -> Self {
        let own = directory.join(".env");
        let mut all = Self::default();
        if !files.is_empty() {
            for file in files {
                all.add(file, report);
            }
        } else if own.is_file() {
            all.add(&own.to_string_lossy(), report);
        }
        all
    }

    fn add(&mut self, name: &str, report: &mut Report) {
        match input_files::read(name) {
            Ok(text) => {
                report.pwd_variables.extend(super::pwd::variables(&text));
                let variables = self.parse(name, &text, report).into_iter();
                self.variables
                    .extend(variables.filter_map(|(name, value)| Some((name, value?))));
            }
            Err(error) => report.error(None, error),
        }
    }

    /// Parses the env file `name`, whose values may refer to these variables. Errors and warnings go to `report`.
    pub(super) fn parse(&self, name: &str, text: &str, report: &mut Report) -> Vec<Variable> {
        let variables = dotenv::parse(text, &|name| self.get(name)).unwrap_or_else(|error| {
            report.error(Some((name, error.line)), error.why);
            dotenv::Variables::default()
        });
        for unset in variables.unset {
            report.warning(name, &unset, UNSET, 0);
        }
        variables.all
    }

    /// Returns the given profiles, or else those of `COMPOSE_PROFILES`.
    pub(super) fn profiles(&self, given: &[String]) -> Vec<String> {
        let named = self.get("COMPOSE_PROFILES").unwrap_or_default();
        let given = if given.is_empty() {
            std::slice::from_ref(&named)
        } else {
            given
        };
        let words = given.iter().flat_map(|names| names.split(','));
        words
            .map(|name| name.trim().to_owned())
            .filter(|name| !name.is_empty())
            .collect()
    }

    /// Overrides these variables with those of `others`.
    pub(super) fn override_with(&mut self, others: &Self) {
        self.variables.extend(others.variables.clone());
        self.project_name.clone_from(&others.project_name);
    }

    pub(super) fn set_default(&mut self, name: &str, value: &str) {
        self.variables
            .entry(name.to_owned())
            .or_insert_with(|| value.to_owned());
    }

    pub(crate) fn get(&self, name: &str) -> Option<String> {
        if name == super::PROJECT_NAME && self.project_name.is_some() {
            return self.project_name.clone();
        }
        std::env::var(name)
            .ok()
            .or_else(|| self.variables.get(name).cloned())
    }
}
