//! Finds, names and loads the project of `shoal deploy`, as `docker compose` does.

use std::path::Path;

use super::{
    Loaded, PROJECT_NAME, Sources, default_file,
    environment::Environment,
    file_variable::{self, Effect},
    interpolate::Expansion,
    node::Node,
};
use crate::error::{LoadError, Result};

/// Loads the project, and sets [`Loaded::name`] to the name of its stack. `name` is the name on the command line.
pub fn load(sources: &Sources, name: Option<&str>) -> Result<Loaded> {
    load_with_notices(sources, name, &drop)
}

/// Like [`load`], and explains the choice of files through `notify`.
pub fn load_with_notices(
    sources: &Sources,
    name: Option<&str>,
    notify: &dyn Fn(String),
) -> Result<Loaded> {
    let mut sources = sources.clone();
    sources.is_project = true;
    let mut effect = Effect::None;
    if sources.compose_file.is_empty() {
        effect = file_variable::apply(&mut sources, Path::new(""), default_file())?;
    }
    if effect == Effect::Selected && !sources.is_quiet {
        notify(format!(
            "COMPOSE_FILE selects {}",
            sources.compose_file.join(", ")
        ));
    }
    let mut ignored_override = None;
    // An environment has already chosen the default file, and may have added none.
    let has_default = sources.chosen.is_some()
        && default_file().is_some_and(|file| sources.compose_file == [file]);
    if has_default || sources.compose_file.is_empty() {
        let file = default_file().ok_or_else(|| {
            LoadError::message(
                "no compose.yaml in this directory: change to the project's directory, or pass --file FILE",
            )
        })?;
        let overrides = ["yaml", "yml"].map(|extension| {
            let stem = file.split('.').next().unwrap_or(file);
            format!("{stem}.override.{extension}")
        });
        if let Some(other) = overrides.iter().find(|name| Path::new(name).is_file()) {
            ignored_override = Some(format!(
                "{other} is ignored, because it usually holds development settings. To use it, pass --file {file} --file {other}"
            ));
        }
        sources.compose_file = vec![file.to_owned()];
    }

    let mut loaded = load_named(&sources, name)?;
    super::environments::separation::check(&sources, &mut loaded)?;
    loaded.report.ignored_override = ignored_override;
    if let Effect::Ambiguous(question) = effect {
        loaded.report.ambiguous_files = Some(question);
    }
    Ok(loaded)
}

fn load_named(sources: &Sources, name: Option<&str>) -> Result<Loaded> {
    let mut loaded = super::load(sources, name.unwrap_or_default(), true)?;
    let variable = loaded.environment.get(PROJECT_NAME);
    let names = [name.map(str::to_owned), variable, Some(loaded.name.clone())];
    if let Some(name) = names.into_iter().flatten().find(|name| !name.is_empty()) {
        loaded.name = name;
        return Ok(loaded);
    }
    let name = name_of(&loaded.directory);
    if name.is_empty() || sources.compose_file.iter().any(|file| file == "-") {
        loaded.report.check()?;
        return Err(LoadError::message(
            "the project has no name: set name in the Compose file, or pass --project-name NAME",
        ));
    }
    // The files can refer to the name.
    let mut loaded = super::load(sources, &name, true)?;
    loaded.name = name;
    Ok(loaded)
}

/// Returns the name that the parsed files give their project. As in Compose, the last one counts.
/// It is empty if a required variable is missing.
pub(super) fn name_in(
    roots: impl DoubleEndedIterator<Item = Node>,
    variables: &Environment,
) -> Option<String> {
    roots.rev().find_map(|root| {
        let text = root.get("name")?.as_text()?;
        match Expansion::default().substitute(text, &|name| variables.get(name)) {
            Ok(name) if name.is_empty() => None,
            // Other names keep their capitals, with which they are deployed.
            Ok(name) if name.contains(['.', ' ']) => Some(normalized(&name)),
            expanded => Some(expanded.unwrap_or_default()),
        }
    })
}

/// Derives a project name from its directory.
pub(super) fn name_of(directory: &Path) -> String {
    let name = directory.file_name().unwrap_or_default();
    normalized(&name.to_string_lossy())
}

/// Removes the characters that Compose removes from a project's name.
fn normalized(name: &str) -> String {
    let mut name = name.to_lowercase();
    name.retain(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
    name.trim_start_matches(['-', '_']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_on_the_command_line_overrides_the_variable() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("compose.yaml");
        std::fs::write(&file, "services: {a: {image: $COMPOSE_PROJECT_NAME}}").unwrap();
        std::fs::write(file.with_file_name(".env"), "COMPOSE_PROJECT_NAME=shop").unwrap();

        for (given, expected) in [(None, "shop"), (Some("staging"), "staging")] {
            let loaded = load(&Sources::of(&file), given).unwrap();
            assert_eq!(loaded.project.services.0["a"].image, expected);
        }
    }
}
