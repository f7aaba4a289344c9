//! Selects a project's files with `COMPOSE_FILE`.

use std::path::{Path, PathBuf};

use super::{
    Sources, environment::Environment, file::parse_yaml, project::name_in, report::Report,
};
use crate::{
    error::{LoadError, Result},
    input_files,
};

const SEPARATOR: &str = if cfg!(windows) { ";" } else { ":" };

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    Selected,
    /// The default file was kept, and the text asks the user to choose.
    Ambiguous(String),
}

/// Sets the files of `sources` from the variable. `here` is the working directory, and `default` is
/// its own Compose file.
pub(super) fn apply(sources: &mut Sources, here: &Path, default: Option<&str>) -> Result<Effect> {
    // Loading the project reads the env files again, and reports their errors.
    let environment = Environment::read(&sources.env_file, here, &mut Report::default());
    let separator = environment
        .get("COMPOSE_PATH_SEPARATOR")
        .filter(|text| !text.is_empty());
    let list = environment.get("COMPOSE_FILE").unwrap_or_default();
    let names = list.split(separator.as_deref().unwrap_or(SEPARATOR));
    let files: Vec<_> = names
        .filter(|name| !name.is_empty())
        .map(|name| here.join(name))
        .collect();

    let Some(first) = files.first() else {
        return Ok(Effect::None);
    };

    // The variable adds the settings of development about as often as those of production.
    if let Some(default) = default {
        if files != [here.join(default)] {
            let flags: Vec<_> = files
                .iter()
                .map(|file| format!("--file {}", file.display()))
                .collect();
            let name = |files: &[PathBuf]| {
                let texts = files.iter().flat_map(|file| input_files::read_file(file));
                name_in(texts.flat_map(|text| parse_yaml(&text)), &environment)
            };
            // Ignoring the variable would run the command on another project than the user expects.
            if let Some(other) =
                name(&files).filter(|own| Some(own) != name(&[here.join(default)]).as_ref())
            {
                return Err(LoadError::message(format!(
                    "COMPOSE_FILE selects the project {other}, but {default} is another one: pass {}, or --file {default}",
                    flags.join(" ")
                )));
            }
            return Ok(Effect::Ambiguous(format!(
                "COMPOSE_FILE selects other files than {default}, which may be meant for development. To deploy them, pass {}. Otherwise pass --file {default}",
                flags.join(" ")
            )));
        }
        return Ok(Effect::None);
    }
    if let Some(missing) = files.iter().find(|file| !file.is_file()) {
        return Err(LoadError::message(format!(
            "COMPOSE_FILE names {}, which is not a file: correct the variable, or pass --file FILE",
            missing.display()
        )));
    }

    // As in Compose, the working directory's variables override those beside the first file.
    if sources.env_file.is_empty() {
        let mut env_files = vec![first.with_file_name(".env"), here.join(".env")];
        env_files.dedup();
        env_files.retain(|file| file.is_file());
        sources.env_file = env_files
            .iter()
            .map(|file| file.display().to_string())
            .collect();
    }
    sources.compose_file = files
        .iter()
        .map(|file| file.display().to_string())
        .collect();
    Ok(Effect::Selected)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{super::load_project, *};

    /// Returns the images of the project that this `.env` selects.
    fn images(variables: &str, default: Option<&str>) -> Result<Vec<String>> {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("parts")).unwrap();
        for (name, text) in [
            (".env", variables),
            ("compose.yaml", "services: {a: {image: default}}"),
            ("parts/.env", "NAME=inner\nTAG=inner"),
            ("parts/a.yaml", "services: {a: {image: '$NAME:$TAG'}}"),
            ("staging.yaml", "name: staging"),
            ("b.yaml", "services: {b: {image: extra}}"),
        ] {
            fs::write(root.path().join(name), text).unwrap();
        }

        let mut sources = Sources::of(&root.path().join("compose.yaml"));
        apply(&mut sources, root.path(), default)?;
        let services = load_project(&sources, Some("s"))?.project.services.0;
        Ok(services
            .into_values()
            .map(|service| service.image)
            .collect())
    }

    #[test]
    fn the_variable_selects_the_files() {
        assert_eq!(images("COMPOSE_FILE=", None).unwrap(), ["default"]);
        let both = format!("COMPOSE_FILE=compose.yaml{SEPARATOR}b.yaml");
        assert_eq!(images(&both, None).unwrap(), ["default", "extra"]);
        let nested = "COMPOSE_PATH_SEPARATOR=+\nCOMPOSE_FILE=parts/a.yaml+b.yaml\nTAG=outer";
        assert_eq!(images(nested, None).unwrap(), ["inner:outer", "extra"]);
    }

    #[test]
    fn the_variable_never_replaces_the_default_project() {
        for list in ["b.yaml", "compose.yaml+b.yaml"] {
            let variables = format!("COMPOSE_PATH_SEPARATOR=+\nCOMPOSE_FILE={list}");
            assert_eq!(
                images(&variables, Some("compose.yaml")).unwrap(),
                ["default"]
            );
        }
    }

    #[test]
    fn the_error_for_a_missing_file_names_the_variable() {
        let error = images("COMPOSE_FILE=none.yaml", None)
            .unwrap_err()
            .to_string();
        assert!(error.starts_with("COMPOSE_FILE names"), "{error}");
    }

    #[test]
    fn a_variable_that_names_another_project_is_refused() {
        let variables = format!("COMPOSE_FILE=compose.yaml{SEPARATOR}staging.yaml");
        let error = images(&variables, Some("compose.yaml"))
            .unwrap_err()
            .to_string();
        assert!(
            error.starts_with("COMPOSE_FILE selects the project staging"),
            "{error}"
        );
    }
}
