//! Loads, checks and merges Compose files.
//!
//! The rules are those of the Compose Specification as `docker compose` implements it; `keys.rs` lists how each key is
//! treated. A file that `docker stack` accepts (docker/cli `cli/compose`, schema 3.13) has the same meaning here.

mod auto_rollback;
mod check;
mod command_line;
pub mod copy_data;
mod dotenv;
mod dotted_names;
mod environment;
pub mod environments;
pub mod error;
mod fault;
mod field;
mod file;
mod file_variable;
mod home;
pub mod input_files;
mod interpolate;
pub mod keys;
mod limits;
pub mod model;
pub mod node;
mod normalize;
mod overrides;
mod project;
pub mod project_keys;
mod protect;
mod pwd;
mod references;
pub mod rehearse;
mod report;
mod resets;
pub mod restore_points;
pub mod selection;
pub mod service_parts;
pub mod spelling;
pub mod startup;
pub mod stored;
pub mod syntax;
#[cfg(test)]
mod tests;
mod timeouts;
mod unsupported;
mod updates;
pub mod values;
pub mod variables;
pub mod yaml;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use shoal_api_types::wire::Variable;
use shoal_types::selection::{Attributes, DEFAULT_FILES, Selection};

use environment::Environment;
use field::Field;
use file::{Document, File};
use node::Node;

pub use environments::Outline;
pub use field::Ignored;
pub use model::{
    Build, Deploy, DeviceRequest, FileObject, HealthCheck, Network, Project, RestartPolicy,
    Service, UpdateConfig, Volume,
};
pub use project::{load as load_project, load_with_notices};
pub use report::Report;
pub use service_parts::{FileUse, Mount, Port};
pub use startup::{Condition, Hook};
pub use unsupported::SecurityOption;

use crate::error::{LoadError, Result};

/// The newest file version that `docker stack` supports. `config` shows it for unknown versions.
const VERSION: &str = "3.13";

/// The variable that holds the name of the stack.
const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

const PROFILES: &str = "COMPOSE_PROFILES";

/// The files and options that a project is loaded from.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// `-` is standard input.
    pub compose_file: Vec<String>,
    pub env_file: Vec<String>,
    pub profile: Vec<String>,
    /// The profiles that apply without `profile` and without an env file.
    pub default_profiles: Vec<String>,
    /// The base of relative paths, instead of the first file's directory.
    pub project_directory: Option<String>,
    /// Selects the rules of `shoal deploy`.
    is_project: bool,
    /// The entry of `x-environments` that has set these files.
    chosen: Option<Box<environments::Chosen>>,
    /// `env_file` is an environment's default, which may be missing.
    env_file_is_optional: bool,
    /// The client's variables are meant for another environment.
    ignores_shell: bool,
    /// The variables that the cluster stores for the project.
    pub stored: Vec<Variable>,
    /// Missing variables in the services' environments, and missing env files, will be stored.
    pub assumes_variables: bool,
    /// The variables whose running values a deployment may lose.
    pub dropped: Vec<String>,
    /// The choice of files is not explained.
    pub is_quiet: bool,
    /// The service of a one-off command. As in Compose, naming it activates its profiles.
    pub one_off: Option<String>,
}

impl Sources {
    /// Returns whether the chosen environment has a pattern of stacks, and is not production.
    pub fn is_preview(&self) -> bool {
        self.chosen
            .as_ref()
            .is_some_and(|chosen| chosen.is_preview())
    }

    /// Returns the chosen environment, unless it is production or a preview.
    pub fn lasting_environment(&self) -> Option<&str> {
        let chosen = self.chosen.as_ref().filter(|chosen| !chosen.is_preview())?;
        chosen.given.environment.as_deref()
    }

    /// Returns the name that the files of a preview give their project.
    pub fn preview_of(&self) -> Option<&str> {
        let chosen = self.chosen.as_ref().filter(|chosen| chosen.is_preview())?;
        chosen.project.as_deref()
    }

    #[must_use]
    pub fn with_all_profiles(mut self) -> Self {
        self.profile = vec!["*".to_owned()];
        self
    }

    /// Returns whether a source can be read only once.
    pub fn has_pipe(&self) -> bool {
        let is_special = |file: &String| {
            Path::new(file)
                .metadata()
                .is_ok_and(|found| !found.is_file())
        };
        let mut files = self.compose_file.iter().chain(&self.env_file);
        files.any(|file| file == "-" || (file != "/dev/null" && is_special(file)))
    }

    /// Returns whether variables were imported from this env file, so that it may be missing.
    fn is_stored(&self, file: &str) -> bool {
        let mut imported = self.stored.iter().map(|variable| &variable.spec.file);
        imported.any(|name| !name.is_empty() && Path::new(file).ends_with(name))
    }

    fn directory(&self, here: &Path, first: &str) -> PathBuf {
        match &self.project_directory {
            Some(directory) => absolute(here, directory),
            None => absolute(here, first).parent().unwrap_or(here).to_owned(),
        }
    }

    pub fn files(compose_file: Vec<String>) -> Self {
        Self {
            compose_file,
            ..Self::default()
        }
    }

    pub fn of(file: &Path) -> Self {
        Self::files(vec![file.to_string_lossy().into_owned()])
    }
}

/// A project, with the errors and warnings from loading it.
#[derive(Debug)]
pub struct Loaded {
    pub project: Project,
    /// The name that the files give the project.
    pub name: String,
    pub report: Report,
    /// The services of inactive profiles. Only their builds are used, as the bases of other builds.
    pub inactive: BTreeMap<String, Service>,
    /// The base of relative paths.
    pub directory: PathBuf,
    /// The flags that load this project again from `directory`.
    pub selection: Selection,
    /// The modes and owners that replace those on the disk, by absolute path.
    pub attributes: BTreeMap<PathBuf, Attributes>,
    environment: Environment,
}

impl Loaded {
    /// Reads the content of a secret or config that is not external.
    pub fn content(&self, object: &FileObject) -> Result<Vec<u8>> {
        if let Some(content) = &object.content {
            return Ok(content.clone().into_bytes());
        }
        if object.environment.is_empty() {
            return input_files::read_content(&object.file);
        }
        let value = self
            .environment
            .known(&object.environment)
            .or_else(|| object.value.0.clone());
        value.map(String::into_bytes).ok_or_else(|| {
            LoadError::message(format!("variable {} is not set", object.environment))
        })
    }

    pub fn stored(&self) -> &[Variable] {
        &self.environment.stored
    }

    pub fn stored_mut(&mut self) -> &mut [Variable] {
        &mut self.environment.stored
    }

    /// Returns whether an env file gave variables to the Compose files.
    pub fn has_env_file(&self) -> bool {
        !self.environment.marked.is_empty()
    }

    /// Returns the value of a plain stored variable, or else the local one.
    pub fn variable(&self, name: &str) -> Option<String> {
        self.environment.known(name)
    }

    /// Returns a variable from the environment or the env files.
    pub fn local_variable(&self, name: &str) -> Option<String> {
        self.environment.get(name)
    }

    /// Returns `COMPOSE_PROJECT_NAME` from the environment or the env files, if it differs from the
    /// project's name.
    pub fn other_name(&self) -> Option<String> {
        let mut environment = self.environment.clone();
        environment.project_name = None;
        environment
            .get(PROJECT_NAME)
            .filter(|name| *name != self.name)
    }

    /// The project as one file.
    pub fn to_yaml(&self) -> String {
        let node = self.project.write();
        let entries = node.entries().iter();
        let mut entries: Vec<_> = entries.map(|e| (e.key.clone(), e.value.clone())).collect();
        // Docker shows the section even if it is empty.
        if self.project.services.0.is_empty() {
            entries.insert(1, ("services".to_owned(), Node::map([])));
        }
        yaml::document(&Node::map(entries))
    }
}

/// Expands the variables in `text`. Returns `None` if its syntax is invalid.
pub fn expand(text: &str, lookup: &dyn Fn(&str) -> Option<String>) -> Option<String> {
    interpolate::Expansion::default()
        .substitute(text, lookup)
        .ok()
}

/// Returns the default Compose file of the working directory.
fn default_file() -> Option<&'static str> {
    DEFAULT_FILES
        .into_iter()
        .find(|name| Path::new(name).is_file())
}

/// Returns a hint line that names the default Compose file, or an empty string.
fn default_file_hint() -> String {
    default_file().map_or_else(String::new, |name| {
        format!("\nDid you mean --compose-file {name}?")
    })
}

/// Loads the files (`-` is standard input) and merges each over the previous ones. The caller must check the report for
/// errors. `stack` is the name of the stack, if it is known.
pub fn load(sources: &Sources, stack: &str, interpolates: bool) -> Result<Loaded> {
    let files = &sources.compose_file;
    let first = files.first().ok_or_else(|| {
        LoadError::message(format!(
            "Specify a Compose file (with --compose-file){}",
            default_file_hint()
        ))
    })?;
    if first != "-" && !Path::new(first).exists() && !default_file_hint().is_empty() {
        return Err(LoadError::message(format!(
            "open {first}: no such file or directory{}",
            default_file_hint()
        )));
    }
    let here = std::env::current_dir().map_err(LoadError::file("working directory"))?;
    let directory = sources.directory(&here, first);
    if sources.project_directory.is_some() && !directory.is_dir() {
        return Err(LoadError::message(format!(
            "--project-directory: {} is not a directory",
            directory.display()
        )));
    }

    let mut report = Report::default();
    let mut environment = match &sources.chosen {
        Some(chosen) => chosen.variables(sources, stack, &directory, &mut report),
        None if sources.env_file.is_empty() => Environment::read(&[], &directory, &mut report),
        None => {
            let mut environment = Environment::default();
            for file in &sources.env_file {
                if !sources.is_stored(file) || Path::new(file).exists() {
                    environment.add(file, &mut report);
                }
            }
            environment
        }
    };
    environment.assumes_variables = sources.assumes_variables;
    environment.stored.clone_from(&sources.stored);
    report.variables.dropped.clone_from(&sources.dropped);
    if !stack.is_empty() {
        environment.set_default(PROJECT_NAME, stack);
        environment.project_name = sources.is_project.then(|| stack.to_owned());
    }
    // Only Unix shells set the variable.
    if sources.is_project
        && let Ok(here) = std::env::current_dir()
    {
        environment.set_default(pwd::NAME, &here.to_string_lossy());
    }
    // Standard input can be read only once, and the first file may refer to the last one's name.
    let texts: Vec<_> = files.iter().map(|name| input_files::read(name)).collect();
    let roots = texts
        .iter()
        .flatten()
        .flat_map(|text| file::parse_yaml(text));
    let name = project::name_in(roots, &environment).unwrap_or_default();
    if !name.is_empty() {
        environment.set_default(PROJECT_NAME, &name);
    }

    let main = File {
        name: first,
        directory: &directory,
        root: &directory,
        environment: &environment,
        interpolates,
        is_project: sources.is_project,
        within: &[],
    };
    let mut whole = Document::default();
    for (n, (name, text)) in files.iter().zip(texts).enumerate() {
        let mut document = File { name, ..main }.load(text, &mut report);
        if n == 0 {
            whole = document;
            continue;
        }
        // Top-level extensions come from the first file only.
        let extensions = whole.project.extensions.clone();
        document.merge_into(&mut whole.project, &mut report);
        whole.project.extensions = extensions;
    }
    let mut project = whole.project;
    if sources.is_project {
        main.read_all_list_files(&mut project, &mut report);
    }
    report.size.check()?;
    version(&mut project.version);
    name_external(&mut project);
    protect::warn_of_top_level(&project, &mut report);
    if !sources.default_profiles.is_empty() && environment.marked.is_empty() {
        environment.set_default(PROFILES, &sources.default_profiles.join(","));
    }
    let mut active = environment.profiles(&sources.profile);
    let selection = sources.selection(&here, &directory, &active);
    // As in Compose, the profile with an empty name is active unless another one is selected.
    if active.is_empty() {
        active.push(String::new());
    }
    for (name, service) in &project.services.0 {
        if sources.one_off == Some(name.replace('.', "-")) {
            active.extend(service.profiles.clone());
        }
    }
    let inactive = remove_inactive(&mut project, &active, &mut report);
    if sources.is_project {
        normalize::apply(&mut project, &environment, &mut report);
        report.variables.collect(&mut project, &environment);
        references::resolve(&mut project, &mut report);
        dotted_names::rename(&mut project, &mut report);
    }
    Ok(Loaded {
        project,
        name,
        report,
        inactive,
        directory,
        selection,
        attributes: BTreeMap::new(),
        environment,
    })
}

/// Loads a file that `shoal migrate` has generated. Its values are taken literally.
pub fn generated(name: &str, content: &serde_json::Value) -> Loaded {
    let (mut report, mut environment) = (Report::default(), Environment::default());
    environment.project_name = Some(name.to_owned());
    let file = File {
        name,
        directory: Path::new("/"),
        root: Path::new("/"),
        environment: &environment,
        interpolates: false,
        is_project: true,
        within: &[],
    };

    let mut project = file.parse(&format!("{content:#}"), &mut report).project;
    file.complete(&mut project, &mut report);
    file.read_all_list_files(&mut project, &mut report);
    name_external(&mut project);
    references::resolve(&mut project, &mut report);
    dotted_names::rename(&mut project, &mut report);
    Loaded {
        project,
        name: name.to_owned(),
        report,
        inactive: BTreeMap::new(),
        directory: "/".into(),
        selection: Selection::default(),
        attributes: BTreeMap::new(),
        environment,
    }
}

/// Names the external objects after their keys. A later file may still make one the project's own.
fn name_external(project: &mut Project) {
    let networks = project
        .networks
        .iter_mut()
        .map(|(key, own)| (key, &own.external, &mut own.name));
    let volumes = project
        .volumes
        .iter_mut()
        .map(|(key, own)| (key, &own.external, &mut own.name));
    let files = project.secrets.iter_mut().chain(&mut project.configs);
    let files = files.map(|(key, own)| (key, &own.external, &mut own.name));
    for (key, external, name) in networks.chain(volumes).chain(files) {
        if external.external && name.is_empty() {
            name.clone_from(key);
        }
    }
}

/// Compose treats every version as the newest.
fn version(version: &mut String) {
    let minor = version.strip_prefix("3.").map(str::parse::<u8>);
    if !matches!(minor, Some(Ok(0..=13))) {
        VERSION.clone_into(version);
    }
}

/// Removes and returns the services of inactive profiles. The secrets and configs that only they use go too.
fn remove_inactive(
    project: &mut Project,
    active: &[String],
    report: &mut Report,
) -> BTreeMap<String, Service> {
    let is_active = |profile: &String| active.contains(profile) || active.iter().any(|a| a == "*");
    let (before, mut inactive) = (used_files(project), BTreeMap::new());
    project.services.0.retain(|name, service| {
        let stays = service.profiles.is_empty() || service.profiles.iter().any(is_active);
        if !stays {
            report.inactive.push(name.replace('.', "-"));
            report.forget(&["services", name, "env_file"]);
            if !report.extended.contains(name) {
                for key in ["credential_spec", "models", "provider"] {
                    report.forget(&["services", name, key]);
                }
            }
            service.profiles.retain(|name| !name.is_empty());
            let profiles = service.profiles.join(", ");
            let message = match profiles.as_str() {
                "" => "is skipped, because it runs only if no profile is selected".to_owned(),
                _ => format!("is skipped: enable it with --profile {profiles}"),
            };
            report.warning("profiles", &format!("service {name}"), &message, 0);
            inactive.insert(name.replace('.', "-"), service.clone());
        }
        stays
    });
    let after = used_files(project);
    let files = [&mut project.secrets, &mut project.configs];
    for ((files, before), after) in files.into_iter().zip(before).zip(after) {
        files.retain(|name, _| after.contains(name) || !before.contains(name));
    }
    inactive
}

/// Returns the names of the secrets and of the configs that services use.
fn used_files(project: &Project) -> [BTreeSet<String>; 2] {
    let (mut secrets, mut configs) = (BTreeSet::new(), BTreeSet::new());
    for service in project.services.0.values() {
        secrets.extend(service.secrets.0.iter().map(|file| file.source.clone()));
        configs.extend(service.configs.0.iter().map(|file| file.source.clone()));
    }
    [secrets, configs]
}

/// Joins `path` to `directory` and resolves `.` and `..`.
fn absolute(directory: &Path, path: &str) -> PathBuf {
    path_clean::clean(directory.join(path))
}

/// Whether the network is not one of the predefined networks of a node.
pub fn is_user_defined(network: &str) -> bool {
    !matches!(network, "bridge" | "host" | "none" | "default" | "nat")
        && !network.starts_with("container:")
}
