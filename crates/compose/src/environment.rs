//! The variables that files can refer to: the client's environment, then `.env`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use super::{
    dotenv::{self, Variable},
    interpolate::UNSET,
    report::Report,
    values::ListFile,
};
use crate::{input_files, variables::text::split};

/// The variables from env files. The client's environment takes precedence.
#[derive(Debug, Clone, Default)]
pub(crate) struct Environment {
    variables: BTreeMap<String, String>,
    /// The variables of the including project, which take precedence too.
    inherited: BTreeMap<String, String>,
    /// The name from the command line. It overrides `COMPOSE_PROJECT_NAME` from any source.
    pub(super) project_name: Option<String>,
    /// The project's `.env`, and the files that an entry of `x-environments` puts in its place.
    pub(super) replacement: Option<(PathBuf, Vec<PathBuf>)>,
    pub(super) ignores_shell: bool,
    pub(super) assumes_variables: bool,
    /// The variables that the cluster stores for the project.
    pub(super) stored: Vec<shoal_api_types::wire::Variable>,
    /// The values from env files, with marks around the variables that they are computed from.
    pub(super) marked: BTreeMap<String, String>,
    /// The same for the variables of an entry of `x-environments`.
    defined: BTreeMap<String, String>,
}

impl Environment {
    /// Reads the given env files, or else the project directory's `.env` if it exists.
    pub(super) fn read(files: &[String], directory: &Path, report: &mut Report) -> Self {
        Self::default().read_included(files, directory, report)
    }

    /// Like [`Self::read`], for a project that this one includes. Its values may refer to these variables.
    pub(super) fn read_included(
        &self,
        files: &[String],
        directory: &Path,
        report: &mut Report,
    ) -> Self {
        let own = directory.join(".env");
        let mut all = Self {
            inherited: self.variables.clone(),
            ..Self::default()
        };
        if !files.is_empty() {
            for file in files {
                all.add(file, report);
            }
        } else if own.is_file() {
            all.add(&own.to_string_lossy(), report);
        }
        all
    }

    /// Returns the files to read for the env file at the absolute `path`, if they are others.
    pub(super) fn replacement_of(&self, path: &Path) -> Option<&[PathBuf]> {
        let (default, files) = self.replacement.as_ref()?;
        (default == path).then_some(files.as_slice())
    }

    /// Applies [`Self::replacement_of`] to the env files of a service, and records them.
    pub(super) fn replace_default(
        &self,
        files: &mut Vec<ListFile>,
        directory: &Path,
        report: &mut Report,
    ) {
        for file in std::mem::take(files) {
            let path = super::absolute(directory, &file.path);
            if let Some(others) = self.replacement_of(&path) {
                report.env_files.extend(others.iter().cloned());
                files.extend(others.iter().map(|other| ListFile {
                    path: other.to_string_lossy().into_owned(),
                    ..file.clone()
                }));
            } else {
                report.env_files.insert(path);
                files.push(file);
            }
        }
    }

    /// Returns the names that get their value in `other` from the client's environment, as after
    /// `source .env`.
    pub(super) fn exported_from(&self, other: &Self) -> Vec<String> {
        let exported = other.variables.iter().filter(|&(name, value)| {
            !["COMPOSE_", "DOCKER_", "SHOAL_"]
                .iter()
                .any(|own| name.starts_with(own))
                && std::env::var(name).is_ok_and(|found| found == *value)
                && self.variables.get(name) != Some(value)
        });
        exported.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the names that suggest a secret, and have the same value in `other`.
    pub(super) fn same_secrets(&self, other: &Self) -> Vec<String> {
        let same = self.variables.iter().filter(|&(name, value)| {
            ["PASSWORD", "PASS", "SECRET", "KEY", "TOKEN"]
                .iter()
                .any(|end| name.ends_with(end))
                && !value.is_empty()
                && other.variables.get(name) == Some(value)
        });
        same.map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn set(&mut self, name: &str, marked: String) {
        self.variables.insert(name.to_owned(), split(&marked).0);
        self.defined.insert(name.to_owned(), marked);
    }

    pub(super) fn add(&mut self, name: &str, report: &mut Report) {
        report.env_files.extend(std::path::absolute(name));
        report.variables.sources.extend(std::path::absolute(name));
        match input_files::read(name) {
            Ok(text) => {
                let derived = |from| super::pwd::variables(&text, from);
                report.pwd_variables.extend(derived(super::pwd::NAME));
                report.home_variables.extend(derived(super::home::NAME));
                let scope = dotenv::Scope {
                    overrides: &|name| {
                        self.outside(name)
                            .or_else(|| self.inherited.get(name).cloned())
                    },
                    defaults: &|name| self.get_marked(name),
                };
                let parsed = reported(name, dotenv::parse_with(&text, scope, true), report);
                for (name, marked) in parsed {
                    let Some(marked) = marked else { continue };
                    self.variables.insert(name.clone(), split(&marked).0);
                    self.marked.insert(name, marked);
                }
            }
            Err(error) => report.error(None, error),
        }
    }

    /// Parses the env file `name`, whose values may refer to these variables. Errors and warnings go to `report`.
    /// For the environment of a project's `service`, the values have marks.
    pub(super) fn parse(
        &self,
        name: &str,
        text: &str,
        service: Option<&str>,
        around: &mut ServiceVariables,
        report: &mut Report,
    ) -> Vec<Variable> {
        let of_project = |name: &str| match service {
            Some(service) => self.for_service(service, name),
            None => self.known(name),
        };
        let scope = dotenv::Scope {
            overrides: &|name| of_project(name).or_else(|| around.written.get(name)?.clone()),
            defaults: &|name| around.listed.get(name)?.clone(),
        };

        let variables = reported(
            name,
            dotenv::parse_with(text, scope, service.is_some()),
            report,
        );
        around.listed.extend(
            variables
                .iter()
                .filter(|(_, value)| value.is_some())
                .cloned(),
        );
        variables
    }

    /// Returns the given profiles, or else those of `COMPOSE_PROFILES`.
    pub(super) fn profiles(&self, given: &[String]) -> Vec<String> {
        let named = self.get(super::PROFILES).unwrap_or_default();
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
        self.replacement.clone_from(&others.replacement);
        self.ignores_shell = others.ignores_shell;
        self.assumes_variables = others.assumes_variables;
        self.stored.clone_from(&others.stored);
        self.marked.extend(others.marked.clone());
        self.defined.extend(others.defined.clone());
    }

    pub(super) fn set_default(&mut self, name: &str, value: &str) {
        self.variables
            .entry(name.to_owned())
            .or_insert_with(|| value.to_owned());
    }

    pub(super) fn get_marked(&self, name: &str) -> Option<String> {
        let value = self.get(name)?;
        let marked = self
            .defined
            .get(name)
            .or_else(|| self.marked.get(name))
            .filter(|marked| split(marked).0 == value);
        Some(marked.cloned().unwrap_or(value))
    }

    pub(crate) fn get(&self, name: &str) -> Option<String> {
        self.outside(name)
            .or_else(|| self.variables.get(name).cloned())
    }

    /// Returns a value from the command line or the shell.
    fn outside(&self, name: &str) -> Option<String> {
        if name == super::PROJECT_NAME && self.project_name.is_some() {
            return self.project_name.clone();
        }
        std::env::var(name)
            .ok()
            .filter(|_| !self.ignores_shell || name == "HOME")
    }
}

/// The variables of a service that its env files may refer to.
#[derive(Default)]
pub(super) struct ServiceVariables {
    /// The entries of `environment`.
    pub(super) written: BTreeMap<String, Option<String>>,
    /// The entries of the files that have been read.
    pub(super) listed: BTreeMap<String, Option<String>>,
}

/// Adds the error or the warnings of the env file `name` to `report`, and returns its variables.
fn reported(
    name: &str,
    parsed: Result<dotenv::Variables, dotenv::ParseError>,
    report: &mut Report,
) -> Vec<Variable> {
    let variables = parsed.unwrap_or_else(|error| {
        report.error(Some((name, error.line)), error.why);
        dotenv::Variables::default()
    });
    for unset in variables.unset {
        report.warning(name, &unset, UNSET, 0);
    }
    variables.all
}
