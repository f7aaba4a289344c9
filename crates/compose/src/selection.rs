//! Converts between the sources of a project and the [`Selection`] that a cluster stores.

use std::path::Path;

use shoal_types::selection::Selection;

use crate::{Outline, PROFILES, Sources, absolute, error::Result};

impl Sources {
    /// Returns the sources of `stack` in the working directory. An environment contributes its
    /// files and variables, but neither its cluster nor its stack.
    pub fn selected(selection: &Selection, stack: &str) -> Result<Self> {
        let sources = Self {
            env_file: selection.env_files.clone(),
            profile: selection.profiles.clone(),
            default_profiles: selection.default_profiles.clone(),
            project_directory: selection.project_directory.clone(),
            ..Self::files(selection.files.clone())
        };
        let outline = Outline::read(&sources)?;

        let environment = match selection.environment.as_deref() {
            None => match outline.implied(Some(stack))? {
                // The checkout's directory has another name than the user's.
                None if outline.is_named_after_directory => outline.implied(None)?,
                implied => implied,
            },
            given => given,
        };
        let Some(environment) = environment else {
            return Ok(sources);
        };
        outline.stack(environment, Some(stack))?;
        Ok(outline.sources(environment))
    }

    pub(crate) fn flags(&self) -> Selection {
        Selection {
            files: self.compose_file.clone(),
            env_files: self.env_file.clone(),
            profiles: self.profile.clone(),
            ..Selection::default()
        }
    }

    /// Returns the flags, with paths relative to the project's `directory`. `active` has the
    /// profiles from all origins.
    pub(crate) fn selection(&self, here: &Path, directory: &Path, active: &[String]) -> Selection {
        let mut selection = self
            .chosen
            .as_ref()
            .map_or_else(|| self.flags(), |chosen| chosen.given.clone());
        for path in selection.files.iter_mut().chain(&mut selection.env_files) {
            *path = relative(&absolute(here, path), directory);
        }
        selection.project_directory = self.project_directory.as_ref().map(|_| ".".to_owned());

        if self.profile.is_empty() && std::env::var_os(PROFILES).is_some() {
            selection.profiles = active.to_vec();
        } else if self.profile.is_empty() {
            selection.default_profiles = active.to_vec();
        }
        selection
    }
}

/// Returns `path` relative to `directory`, such as `conf/site` or `../shared`.
pub fn relative(path: &Path, directory: &Path) -> String {
    let common = path
        .iter()
        .zip(directory)
        .take_while(|(a, b)| a == b)
        .count();
    let mut names = vec!["..".into(); directory.iter().count() - common];
    names.extend(path.iter().skip(common).map(|name| name.to_string_lossy()));
    names.join("/")
}
