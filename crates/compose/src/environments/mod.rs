//! `x-environments`: the cluster, stack, files and variables of each of a project's environments.
//!
//! They are read before the project is loaded, so that missing variables and env files do not matter.
//!
//! An environment is resolved before the daemon is chosen, because it may name the cluster. It
//! shares with production only what it lists under `shared`.

mod data;
pub(super) mod separation;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use shoal_api_types::wire::Map;
use shoal_types::selection::Selection;

use super::{
    PROJECT_NAME, Sources, absolute, default_file,
    environment::Environment,
    fault::Faults,
    field::{Field, sections},
    file::parse_yaml,
    file_variable,
    interpolate::Expansion,
    node::{Entry, Node},
    project::{name_in, name_of},
    report::Report,
    values::{pairs, string_or_list},
};
use crate::{
    error::{LoadError, Result},
    input_files,
    spelling::nearest,
};

pub(super) const KEY: &str = "x-environments";
const KEYS: [&str; 9] = [
    "context",
    "host",
    "stack",
    "files",
    "env_file",
    "variables",
    "profiles",
    "shared",
    "data",
];

sections! {
    /// An entry of `x-environments`.
    Definition: nullable {
        context: String = "context";
        host: String = "host";
        stack: String = "stack";
        files: Vec<String> = "files" with string_or_list;
        env_file: Option<Vec<String>> = "env_file" with env_files;
        variables: Map = "variables" with pairs;
        profiles: Vec<String> = "profiles" with string_or_list;
        shared: Vec<String> = "shared" with string_or_list;
        data: String = "data";
    }
}

fn env_files(node: &Node) -> Result<Option<Vec<String>>, Faults> {
    string_or_list(node).map(Some)
}

fn is_production(name: &str) -> bool {
    matches!(name, "production" | "prod")
}

fn resembles_production(name: &str) -> bool {
    is_production(&name.to_lowercase()) || nearest(name, ["production"].into_iter()).is_some()
}

/// Many files have `x-environment` as an anchor for variables, so the content decides.
fn is_misspelled(entry: &Entry) -> bool {
    let is_environment = |inner: &Entry| {
        let has = |key: &&str| inner.value.get(key).is_some();
        ["context", "stack"].iter().any(has)
            || (resembles_production(&inner.key) && KEYS.iter().any(has))
    };
    let is_near =
        entry.key.starts_with("x-env") || nearest(&entry.key, [KEY].into_iter()).is_some();
    is_near && entry.value.entries().iter().any(is_environment)
}

/// The environment that a project is loaded for.
#[derive(Debug, Clone)]
pub(super) struct Chosen {
    /// The flags before the environment has added to them.
    pub(super) given: Selection,
    name: String,
    definition: Definition,
    /// Production's files and stack, unless this is production.
    production: Option<(Sources, String)>,
    /// The stack of the environment that `data` names.
    data: Option<String>,
    /// The project's name, unless it comes from the directory, which differs between checkouts.
    pub(super) project: Option<String>,
}

/// The name and the environments of a project.
pub struct Outline {
    sources: Sources,
    directory: PathBuf,
    /// Empty if it cannot be determined.
    name: String,
    environments: BTreeMap<String, Definition>,
    /// The errors in `x-environments`.
    report: Report,
    /// `x-environments` has one of our keys. Older files may use that name for a YAML anchor.
    pub has_environments: bool,
    pub is_named_after_directory: bool,
}

impl Outline {
    pub fn read(given: &Sources) -> Result<Self> {
        let mut found = given.clone();
        if found.compose_file.is_empty()
            && file_variable::apply(&mut found, Path::new(""), default_file())?
                != file_variable::Effect::Selected
        {
            found.compose_file.extend(default_file().map(str::to_owned));
        }
        if found.compose_file.is_empty() {
            return Err(LoadError::message(
                "no compose.yaml in this directory: change to the project's directory, or pass --file FILE",
            ));
        }

        let here = std::env::current_dir().map_err(LoadError::file("working directory"))?;
        let directory = found.directory(&here, &found.compose_file[0]);
        // A pipe can be read only once, and the deployment needs it.
        let is_file = |file: &String| file != "-" && Path::new(file).is_file();
        found.env_file.retain(is_file);
        let variables = Environment::read(&found.env_file, &directory, &mut Report::default());

        let mut roots = Vec::new();
        let (mut environments, mut report, mut has_environments) =
            (BTreeMap::new(), Report::default(), false);
        for file in &found.compose_file {
            if !is_file(file) {
                return Err(LoadError::message(format!(
                    "{file} does not exist, or is not a regular file"
                )));
            }
            let root = parse_yaml(&input_files::read(file)?)
                .map_err(|(line, why)| LoadError::message(format!("{file}:{line}: {why}")))?;

            for entry in root
                .entries()
                .iter()
                .filter(|entry| root.get(KEY).is_none() && is_misspelled(entry))
            {
                has_environments = true;
                report.error(
                    Some((file, entry.line)),
                    format!("{} has no effect: write {KEY}", entry.key),
                );
            }
            if let Some(node) = root.get(KEY) {
                let mut keys = node
                    .entries()
                    .iter()
                    .flat_map(|entry| entry.value.entries());
                has_environments |= keys.any(|entry| KEYS.contains(&entry.key.as_str()));
                let mut faults = Faults::default();
                environments.extend(faults.take(definitions(node)));
                for fault in faults.under(KEY).sorted() {
                    report.error(Some((file, fault.line)), fault);
                }
            }
            roots.push(root);
        }

        let name = variables.get(PROJECT_NAME).filter(|name| !name.is_empty());
        let name = name.or_else(|| name_in(roots.into_iter(), &variables));
        Ok(Self {
            sources: Sources {
                compose_file: found.compose_file,
                is_project: true,
                ..given.clone()
            },
            is_named_after_directory: name.is_none(),
            name: name.unwrap_or_else(|| name_of(&directory)),
            directory,
            environments,
            report,
            has_environments,
        })
    }

    pub fn name(&self) -> Result<&str> {
        if self.name.is_empty() {
            return Err(LoadError::message(
                "the project has no name: set name in the Compose file and the variables that it uses, or pass --project-name NAME",
            ));
        }
        Ok(&self.name)
    }

    pub fn definition(&self, name: &str) -> Result<&Definition> {
        self.report.check()?;
        self.environments.get(name).ok_or_else(|| {
            let names: Vec<&str> = self.environments.keys().map(String::as_str).collect();
            let hint = match nearest(name, names.iter().copied()) {
                Some(near) => format!("Did you mean {near}?"),
                None if names.is_empty() => format!(
                    "Add it to the Compose file: {KEY}: {{{name}: {{env_file: .env.{name}}}}}"
                ),
                None => format!("Its environments are: {}", names.join(", ")),
            };
            LoadError::message(format!("the project has no environment {name:?}\n{hint}"))
        })
    }

    fn production(&self) -> Option<&str> {
        self.environments
            .keys()
            .map(String::as_str)
            .rfind(|name| is_production(name))
    }

    /// Returns the environment of a command without `--env`. `stack` is the value of `-p`.
    pub fn implied(&self, stack: Option<&str>) -> Result<Option<&str>> {
        if self.has_environments {
            self.report.check()?;
            self.check_production(stack)?;
        }
        let Some(stack) = stack else {
            return Ok(self.production());
        };
        match self.owners(stack).first() {
            Some(owner) if is_production(owner) => Ok(self.production()),
            Some(owner) => Err(LoadError::message(format!(
                "the stack {stack} belongs to the environment {owner}, and would get production's settings: pass --env {owner}"
            ))),
            None => Ok(None),
        }
    }

    /// An entry that looks like production's would be ignored, and so would its cluster.
    fn check_production(&self, stack: Option<&str>) -> Result {
        let near = self
            .environments
            .keys()
            .find(|name| resembles_production(name));
        match near {
            Some(name)
                if self.production().is_none() && stack.is_none_or(|stack| stack == self.name) =>
            {
                Err(LoadError::message(format!(
                    "{KEY}.{name} is not used without --env: call it production, or pass --env {name}"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Fails if the env file at `path` belongs only to other environments than that of `stack`.
    pub fn check_import(&self, environment: Option<&str>, stack: &str, path: &str) -> Result {
        let own = environment.or_else(|| self.owners(stack).first().copied());
        let (Some(own), Ok(file)) = (own, Path::new(path).canonicalize()) else {
            return Ok(());
        };

        let is_file = |other: &PathBuf| other.canonicalize().is_ok_and(|other| other == file);
        let reads = |name: &&str| {
            let loaded = super::load(&self.sources(name).with_all_profiles(), stack, true);
            loaded.is_ok_and(|loaded| loaded.report.env_files.iter().any(is_file))
        };
        let mut shared = self
            .environments
            .get(own)
            .into_iter()
            .flat_map(|own| &own.shared);
        if reads(&own) || shared.any(|item| is_file(&self.directory.join(item))) {
            return Ok(());
        }

        let production = self.production().unwrap_or("production");
        let Some(owner) = self
            .environments
            .keys()
            .map(String::as_str)
            .chain([production])
            .find(reads)
        else {
            return Ok(());
        };
        let fix = if owner == production {
            "omit --env".to_owned()
        } else {
            format!("pass --env {owner}")
        };
        Err(LoadError::message(format!(
            "{path} belongs to the environment {owner}, but would change {own}: {fix}, or add the file to {KEY}.{own}.shared"
        )))
    }

    /// Returns the entry of `x-environments` that claims `stack`.
    pub fn owner(&self, stack: &str) -> Option<&str> {
        let owner = self.owners(stack).first().copied();
        owner.filter(|name| self.environments.contains_key(*name))
    }

    /// Returns the name of an environment's stack, or a pattern such as `pr-*`.
    fn pattern(&self, name: &str) -> Result<String> {
        Ok(match self.environments.get(name) {
            Some(definition) if !definition.stack.is_empty() => definition.stack.clone(),
            _ if is_production(name) => self.name()?.to_owned(),
            _ => format!("{}-{name}", self.name()?),
        })
    }

    /// Returns the environments that claim `stack`, production first. A name beats a pattern.
    fn owners(&self, stack: &str) -> Vec<&str> {
        let production = self.production().unwrap_or("production");
        let others = self
            .environments
            .keys()
            .map(String::as_str)
            .filter(|name| *name != production);
        let claims = |name: &&str| {
            self.pattern(name)
                .is_ok_and(|pattern| fits(&pattern, stack))
        };
        let is_exact = |name: &&str| self.pattern(name).is_ok_and(|pattern| pattern == stack);

        let mut owners: Vec<&str> = std::iter::once(production)
            .chain(others)
            .filter(claims)
            .collect();
        if owners.iter().any(is_exact) {
            owners.retain(is_exact);
        }
        owners
    }

    /// Returns the stack of the environment `name`. `given` is the value of `-p`.
    pub fn stack(&self, name: &str, given: Option<&str>) -> Result<String> {
        let definition = self.definition(name)?;
        self.data_stack(name)?;
        let pattern = &definition.stack;
        let stack = match given {
            Some(given) if pattern.is_empty() || fits(pattern, given) => given.to_owned(),
            Some(given) => {
                return Err(LoadError::message(format!(
                    "--project-name {given} conflicts with {KEY}.{name}.stack, which is {pattern}"
                )));
            }
            None if pattern.ends_with('*') => {
                return Err(LoadError::message(format!(
                    "the environment {name} has the stacks {pattern}: choose one with --project-name"
                )));
            }
            None => self.pattern(name)?,
        };

        let owners = self.owners(&stack);
        let may_share = owners.contains(&name)
            && (is_production(name) || definition.shared.iter().any(|item| item == "stack"));
        match owners.iter().find(|owner| **owner != name) {
            Some(owner) if !may_share => Err(LoadError::message(format!(
                "the stack {stack} belongs to the environment {owner}: give {name} another one. If they are on different clusters, add stack to {KEY}.{name}.shared"
            ))),
            _ => Ok(stack),
        }
    }

    /// Returns the files and variables of the environment `name`.
    pub fn sources(&self, name: &str) -> Sources {
        self.extend(self.sources.clone(), name)
    }

    fn extend(&self, mut sources: Sources, name: &str) -> Sources {
        let definition = self.environments.get(name).cloned().unwrap_or_default();
        let given = Selection {
            environment: (!is_production(name)).then(|| name.to_owned()),
            ..sources.flags()
        };
        let first = Path::new(&self.sources.compose_file[0]);
        let beside = |file: &String| first.with_file_name(file).to_string_lossy().into_owned();
        sources
            .compose_file
            .extend(definition.files.iter().map(beside));
        sources.profile.extend(definition.profiles.iter().cloned());

        if sources.env_file.is_empty() {
            let default = if is_production(name) {
                ".env".to_owned()
            } else {
                format!(".env.{name}")
            };
            let files = definition.env_file.clone().unwrap_or_else(|| vec![default]);
            let resolve = |file: &String| {
                absolute(&self.directory, file)
                    .to_string_lossy()
                    .into_owned()
            };
            sources.env_file = files.iter().map(resolve).collect();
            sources.env_file_is_optional = definition.env_file.is_none();
        }

        let production = (!is_production(name)).then(|| {
            let name = self.production().unwrap_or("production");
            let base = Sources {
                is_project: true,
                ignores_shell: true,
                profile: vec!["*".to_owned()],
                project_directory: self.sources.project_directory.clone(),
                ..Sources::files(self.sources.compose_file.clone())
            };
            (
                self.extend(base, name),
                self.pattern(name).unwrap_or_default(),
            )
        });
        sources.chosen = Some(Box::new(Chosen {
            given,
            name: name.to_owned(),
            data: self.data_stack(name).ok().flatten(),
            project: (!self.is_named_after_directory).then(|| self.name.clone()),
            definition,
            production,
        }));
        sources
    }
}

fn fits(pattern: &str, stack: &str) -> bool {
    pattern
        .strip_suffix('*')
        .map_or(pattern == stack, |prefix| stack.starts_with(prefix))
}

/// An unknown key is an error, because a misspelled `context` would select another cluster.
fn definitions(node: &Node) -> Result<BTreeMap<String, Definition>, Faults> {
    let mut faults = Faults::default();
    for environment in node.entries() {
        for entry in environment.value.entries() {
            let has_variable = entry.value.as_text().is_some_and(|text| text.contains('$'));
            let message = match entry.key.as_str() {
                "host" if environment.value.get("context").is_some() => {
                    "conflicts with context: keep one of them".to_owned()
                }
                "context" | "host" | "stack" | "data" if has_variable => {
                    "cannot contain variables".to_owned()
                }
                key if KEYS.contains(&key) => continue,
                _ => format!("is unknown: the keys are {}", KEYS.join(", ")),
            };
            faults.add(
                entry
                    .fault(message)
                    .under(&entry.key)
                    .under(&environment.key),
            );
        }
    }

    let definitions = faults.take(BTreeMap::read(node));
    faults.or(definitions)
}

impl Chosen {
    pub(super) fn is_preview(&self) -> bool {
        self.production.is_some() && self.definition.stack.ends_with('*')
    }

    /// Reads the variables. The project's `.env` is not among them, unless the environment names it.
    pub(super) fn variables(
        &self,
        sources: &Sources,
        stack: &str,
        directory: &Path,
        report: &mut Report,
    ) -> Environment {
        let mut environment = Environment::default();
        environment.ignores_shell = sources.ignores_shell;
        environment.project_name = Some(stack.to_owned());

        let mut files = Vec::new();
        for file in &sources.env_file {
            if !(sources.env_file_is_optional || sources.is_stored(file))
                || Path::new(file).is_file()
            {
                environment.add(file, report);
            }
            files.extend(std::path::absolute(file));
        }
        environment.replacement = Some((directory.join(".env"), files));

        for (name, text) in &self.definition.variables {
            let mut expansion = Expansion::default();
            expansion.marks = true;
            let value = expansion.substitute(text, &|name| environment.get_marked(name));
            match value {
                Ok(value) if expansion.unset.is_empty() => environment.set(name, value),
                _ => report.error(None, format!(
                    "{KEY}.{}.variables.{name}: uses a variable that is invalid or not set; write $$ for a dollar sign",
                    self.name
                )),
            }
        }
        environment
    }
}
