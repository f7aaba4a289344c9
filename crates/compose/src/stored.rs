//! Expands a project's files with the variables that the cluster stores, and records their uses.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    mem::take,
    path::PathBuf,
};

use super::{
    check::{OWN_EXTENSIONS, Warnings},
    dotenv,
    environment::Environment,
    fault::Faults,
    interpolate::{Expansion, Lookup, interpolate},
    model::{Project, Service},
    node::{Data, Node},
};
use crate::{
    error::{LoadError, Result},
    input_files,
    variables::{
        Uses, find,
        text::{self, Expression, Token},
        text_of,
    },
};

/// The key of a [fixed](Uses::fixed) variable that an env file computes another one from.
pub const INDIRECT: &str = "an env file";
/// The key of a fixed variable whose value does not matter.
pub const TESTED: &str = "a condition";

/// The operator of the mark around an entry from an env file. The name is the file's path.
const LISTED: &str = "<";
/// The operator of the mark around an entry that is written without a value.
const PASSED: &str = "=";

/// The settings of Compose itself, without their prefix. Projects use that prefix for their own
/// variables too, and those must be stored and checked like any other.
const SETTINGS: &str = "ANSI API_VERSION BAKE COMPATIBILITY CONVERT_WINDOWS_PATHS \
    DISABLE_ENV_FILE DOCKER_CLI_BUILD ENV_FILES EXPERIMENTAL FILE HTTP_TIMEOUT IGNORE_ORPHANS \
    INTERACTIVE_NO_CLI MENU PARALLEL_LIMIT PATH_SEPARATOR PROFILES PROGRESS PROJECT_NAME \
    REMOVE_ORPHANS STATUS_STDOUT TLS_VERSION";

/// What the loader has found out about variables.
#[derive(Debug, Default)]
pub struct Findings {
    /// By the short name of the service.
    pub uses: BTreeMap<String, Uses>,
    /// The env files that do not exist, each with whether it is required.
    pub missing: BTreeMap<String, bool>,
    /// A copy of [`Sources::dropped`](crate::Sources::dropped).
    pub dropped: Vec<String>,
    /// The env files of services that have no variables.
    pub empty: BTreeSet<String>,
    /// The absolute paths of the env files that fill `${KEY}`.
    pub sources: BTreeSet<PathBuf>,
    /// The [`Self::sources`] that do so only for an included project, each with its services.
    pub included: BTreeMap<PathBuf, BTreeSet<String>>,
    /// The service, if it is known, the variable and the key.
    fixed: BTreeSet<(String, String, String)>,
}

/// Returns whether the variable describes the deploying machine, and so cannot be stored.
pub fn is_local(name: &str) -> bool {
    let setting = name.strip_prefix("COMPOSE_");
    name == "PWD"
        || setting.is_some_and(|setting| SETTINGS.split(' ').any(|known| known == setting))
}

/// Returns the form in which the paths of env files are compared.
pub fn file_name(path: &str) -> String {
    path_clean::clean(path).to_string_lossy().replace('\\', "/")
}

/// Reads an env file to import. Returns each value with the variables that it was computed from.
pub fn read_env_file(path: &str) -> Result<BTreeMap<String, (String, Vec<String>)>> {
    parse_env_file(path, &input_files::read(path)?, &|name| {
        std::env::var(name).ok()
    })
}

/// Like [`read_env_file`], for the `content` of a file. `shell` supplies the other variables.
pub fn parse_env_file(
    path: &str,
    content: &str,
    shell: &dyn Fn(&str) -> Option<String>,
) -> Result<BTreeMap<String, (String, Vec<String>)>> {
    let parsed = dotenv::parse_with(content, dotenv::Scope::after(shell), true)
        .map_err(|error| LoadError::message(format!("{path}:{}: {}", error.line, error.why)))?;

    let mut variables = BTreeMap::new();
    for (name, value) in parsed.all {
        let Some(marked) = value.or_else(|| shell(&name)) else {
            continue;
        };
        let (value, tokens) = text::split(&marked);
        let inputs: BTreeSet<_> = text::expressions(&tokens)
            .map(|used| used.name.clone())
            .collect();
        // The unset name is not quoted, because it may be the end of a password.
        if parsed.unset.iter().any(|unset| inputs.contains(unset)) {
            return Err(LoadError::message(format!(
                "{path}: the value of {name} refers to a variable that is not set. To keep a $, put the value in single quotes"
            )));
        }
        variables.insert(name, (value, inputs.into_iter().collect()));
    }
    Ok(variables)
}

impl Environment {
    /// Returns the value for a key that the client must know, such as `image`.
    pub(super) fn known(&self, name: &str) -> Option<String> {
        let stored = find(&self.stored, "", name).and_then(|found| found.value.clone());
        stored.or_else(|| self.get(name))
    }

    /// Returns the marked value for the environment of `service`.
    pub(super) fn for_service(&self, service: &str, name: &str) -> Option<String> {
        match find(&self.stored, &service.replace('.', "-"), name) {
            Some(found) if found.is_empty => Some(String::new()),
            Some(found) => Some(text_of(found)),
            None => self.get_marked(name).or_else(|| self.assumed(name)),
        }
    }

    /// Returns the stand-in for a missing variable, if a stored one is assumed to supply it.
    fn assumed(&self, name: &str) -> Option<String> {
        self.assumes_variables
            .then(|| shoal_types::variable::placeholder(name))
    }

    /// Returns the marked value of an entry that is written without one.
    pub(super) fn passed(&self, service: &str, name: &str) -> Option<String> {
        Some(Expression::new(name, PASSED).mark(&self.for_service(service, name)?))
    }
}

/// Marks the value of an entry from the env file `path`.
pub(super) fn listed(path: &str, value: &str) -> String {
    Expression::new(&file_name(path), LISTED).mark(value)
}

/// Expands the variables of one file.
pub(super) struct Expander<'a> {
    pub(super) environment: &'a Environment,
    pub(super) local: Lookup<'a>,
    /// The services of an included or extended file may get other names.
    pub(super) is_referenced: bool,
    pub(super) expansion: Expansion,
    pub(super) warnings: &'a mut Warnings,
    pub(super) findings: &'a mut Findings,
}

impl Expander<'_> {
    /// `path` has `-` for the items of a list.
    pub(super) fn expand(&mut self, node: &mut Node, path: &[&str]) -> Faults {
        let mut faults = Faults::default();
        match &mut node.data {
            Data::List(items) => {
                let path = [path, &["-"]].concat();
                for (index, item) in items.iter_mut().enumerate() {
                    faults.add(self.expand(item, &path).under(index));
                }
            }
            Data::Map(entries) => {
                for entry in entries {
                    let path = [path, &[entry.key.as_str()]].concat();
                    faults.add(self.expand(&mut entry.value, &path).under(&entry.key));
                }
            }
            _ => return self.value(node, path),
        }
        faults
    }

    fn value(&mut self, node: &mut Node, path: &[&str]) -> Faults {
        let (environment, local) = (self.environment, self.local);
        let written = node.as_text().unwrap_or_default();
        let has_name = written
            .split_once('=')
            .is_some_and(|(name, _)| !name.contains('$'));
        let (service, key, is_entry) = match *path {
            ["services", service, "environment", key]
            | ["services", service, "pre_start", _, "environment", key] => {
                (service, "environment", key != "-" || has_name)
            }
            ["services", service, key, ..] => (service, key, false),
            [key, ..] => ("", key, false),
            [] => return Faults::default(),
        };

        let fixed = RefCell::new(Vec::new());
        let lookup = |name: &str| {
            let found = if is_entry {
                environment.for_service(service, name)
            } else if key == "name" {
                None
            } else if service.is_empty() && key.starts_with("x-") {
                // An anchor is expanded again where it is used.
                let stored = environment
                    .stored
                    .iter()
                    .find(|found| found.spec.name == name);
                environment
                    .known(name)
                    .filter(|value| !value.is_empty())
                    .or_else(|| stored.map(text_of))
                    .or_else(|| local(name))
                    .or_else(|| {
                        environment
                            .assumed(name)
                            .filter(|_| !OWN_EXTENSIONS.contains(&key))
                    })
            } else {
                fixed.borrow_mut().push(name.to_owned());
                environment.known(name)
            };
            found.or_else(|| local(name))
        };
        self.expansion.marks = is_entry;
        let faults = interpolate(node, &lookup, &mut self.expansion, self.warnings);

        let service = if self.is_referenced { "" } else { service };
        for name in fixed.into_inner() {
            self.findings
                .fixed
                .insert((service.to_owned(), name, key.to_owned()));
        }
        faults
    }
}

impl Findings {
    /// Returns whether the env file `name` fills `${KEY}` for the whole project. Its variables are
    /// then stored for all services, so this must not hold for the file of an included project.
    pub fn is_source(&self, name: &str) -> bool {
        let mut all = self.sources.iter();
        all.any(|path| path.ends_with(name) && !self.included.contains_key(path))
    }

    /// Records the variables in the `text` of a label file. `service` is empty if it is unknown.
    pub(super) fn add_label_file(&mut self, service: &str, text: &str, environment: &Environment) {
        let fixed = RefCell::new(&mut self.fixed);
        // The caller reports syntax errors.
        let _ = dotenv::parse(text, &|name| {
            let used = (service.to_owned(), name.to_owned(), "label_file".to_owned());
            fixed.borrow_mut().insert(used);
            environment.known(name)
        });
    }

    /// Removes the marks from the merged project, and fills [`Self::uses`].
    pub(super) fn collect(&mut self, project: &mut Project, environment: &Environment) {
        let fixed_secrets = fixed_secrets(project);
        for (name, service) in &mut project.services.0 {
            let short = name.replace('.', "-");
            let mut uses = entries(service);
            let sources = uses
                .env_files
                .iter()
                .filter(|file| *file != ".env" && self.is_source(file.trim_start_matches("../")));
            uses.sources = sources.cloned().collect();
            steps(service, &short, environment, &mut uses);

            for used in &service.secrets.0 {
                if let Some(secret) = project.secrets.get(&used.source)
                    && !secret.environment.is_empty()
                    && !fixed_secrets.contains_key(&used.source)
                {
                    uses.files
                        .insert(used.target().to_owned(), secret.environment.clone());
                }
            }

            let own = self
                .fixed
                .iter()
                .filter(|(other, ..)| other.is_empty() || other == name);
            let mut fixed: Vec<_> = own.map(|(_, name, key)| (name, key.as_str())).collect();
            fixed.extend(fixed_secrets.values().map(|name| (name, "secrets")));
            fixed.extend(
                project
                    .configs
                    .values()
                    .map(|config| (&config.environment, "configs")),
            );
            let arguments = service
                .build
                .0
                .args
                .0
                .iter()
                .filter(|(_, value)| value.is_none());
            fixed.extend(arguments.map(|(name, _)| (name, "build")));
            for (name, key) in &fixed {
                fix(&mut uses, name, key);
            }

            let whole = fixed
                .into_iter()
                .map(|(name, _)| name)
                .chain(uses.files.values());
            let marked: String = whole
                .filter_map(|name| environment.for_service("", name))
                .collect();
            for input in text::expressions(&text::split(&marked).1) {
                fix(&mut uses, &input.name, INDIRECT);
            }

            uses.local = uses.references();
            uses.local
                .retain(|name| environment.get(name).is_some() && !is_local(name));
            self.uses.insert(short, uses);
        }
    }
}

fn fix(uses: &mut Uses, name: &str, key: &str) {
    if !name.is_empty() && !is_local(name) {
        uses.fixed
            .entry(name.to_owned())
            .or_default()
            .insert(key.to_owned());
    }
}

fn entries(service: &mut Service) -> Uses {
    let mut uses = Uses {
        env_files: service
            .env_file
            .iter()
            .map(|file| file_name(&file.path))
            .collect(),
        ..Uses::default()
    };
    for (key, value) in &mut service.environment.0 {
        let Some(value) = value else {
            uses.passed.insert(key.clone());
            continue;
        };

        let (plain, mut tokens) = text::split(value);
        *value = plain;
        if let Some(Token::Open(outer)) = tokens.first_mut()
            && [LISTED, PASSED].contains(&outer.operator.as_str())
        {
            if outer.operator == LISTED {
                uses.listed.insert(key.clone(), take(&mut outer.name));
            } else {
                uses.passed.insert(key.clone());
            }
            tokens.remove(0);
            tokens.pop();
        }

        for tested in text::expressions(&tokens).filter(|used| used.is_test()) {
            fix(&mut uses, &tested.name, TESTED);
        }
        if text::expressions(&tokens).any(|used| !is_local(&used.name)) {
            uses.computed.insert(key.clone(), tokens);
        }
    }
    uses
}

/// Steps run only in deployments, so their values need no tokens.
fn steps(service: &mut Service, short: &str, environment: &Environment, uses: &mut Uses) {
    for (key, value) in service
        .pre_start
        .iter_mut()
        .flat_map(|hook| &mut hook.environment.0)
    {
        let Some(value) = value else {
            uses.steps.insert(key.clone());
            continue;
        };

        let mut parts = text::split(value);
        let names: Vec<_> = text::expressions(&parts.1)
            .map(|used| used.name.clone())
            .collect();
        for name in names {
            // An env file may have computed the value from an outdated one.
            if let Some(found) = find(&environment.stored, short, &name).filter(|v| !v.is_empty) {
                let replaced = text::replace(&parts.0, &parts.1, &name, &|_| Some(text_of(found)));
                parts = replaced.unwrap_or(parts);
            }
            uses.steps.insert(name);
        }
        *value = parts.0;
    }
}

/// Returns the variable of each secret that is more than a file in the project's containers.
fn fixed_secrets(project: &Project) -> BTreeMap<String, String> {
    let mut secrets = BTreeMap::new();
    for (key, secret) in &project.secrets {
        let has_other_use = project.services.0.values().any(|own| own.reads_secret(key));
        if has_other_use || !secret.name.is_empty() || !secret.template_driver.is_empty() {
            secrets.insert(key.clone(), secret.environment.clone());
        }
    }
    secrets
}
