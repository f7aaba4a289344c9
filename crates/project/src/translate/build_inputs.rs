//! Finds the files that a build has read, but that do not belong in an image.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use shoal_compose::{Loaded, input_files};
use shoal_types::selection::GIT_CRYPT;

use super::{origin, unfetched::Checkout};
use crate::model::{
    build::{BuildInputs, BuildSpec},
    credentials::secret_in,
    files::Defect,
};

/// The doubtful inputs of a project's builds.
#[derive(Debug, Default)]
pub(crate) struct Doubts {
    /// The paths that lack their real content.
    pub defects: Vec<(PathBuf, Defect)>,
    /// The env files with secrets that a Dockerfile takes without naming them, as `COPY . .` does.
    pub copied: BTreeSet<PathBuf>,
    /// Services read the secrets in `.env`, although `--env-file` names another file.
    pub has_unreplaced_secrets: bool,
    /// The project's env files that have secrets.
    env_files: Vec<PathBuf>,
    is_checkout: bool,
    pub checkout: Checkout,
}

impl Doubts {
    /// `is_checkout` means that the files come from the cluster's own checkout. Its env files are
    /// in the repository, or were stored for that purpose.
    pub(crate) fn new(loaded: &Loaded, is_checkout: bool, checkout: Checkout) -> Self {
        let files = loaded.report.env_files.iter().filter(|_| !is_checkout);
        let files =
            files.filter(|path| input_files::read_file(path).is_ok_and(|own| has_secret(&own)));
        let env_files: Vec<_> = files.filter_map(|path| path.canonicalize().ok()).collect();
        let unreplaced = loaded.report.unreplaced_env_file.as_ref();
        Self {
            has_unreplaced_secrets: unreplaced.is_some_and(|path| env_files.contains(path)),
            env_files,
            is_checkout,
            checkout,
            ..Self::default()
        }
    }

    pub(crate) fn add(&mut self, build: &BuildSpec, inputs: &dyn BuildInputs) {
        let mut parents = Path::new(&build.path).ancestors();
        let may_be_locked =
            self.is_checkout || parents.any(|parent| parent.join(".gitattributes").exists());
        // Listing the inputs reads the build context again.
        if !may_be_locked
            && self.env_files.is_empty()
            && !self.checkout.may_have_defects(Path::new(&build.path))
        {
            return;
        }

        for (.., path) in inputs.files().into_iter().flatten() {
            if may_be_locked && origin::encryption(&path) == Some(GIT_CRYPT) {
                self.defects.push((path, Defect::Encrypted(GIT_CRYPT)));
            } else if let Some(defect) = self.checkout.defect(&path) {
                self.defects.push((path_clean::clean(path), defect));
            } else if self.is_env_file(&path) && !is_named(&path, &build.dockerfile_text()) {
                self.copied.insert(path);
            }
        }
    }

    fn is_env_file(&self, path: &Path) -> bool {
        self.env_files.iter().any(|own| {
            own.file_name() == path.file_name()
                && path.canonicalize().is_ok_and(|real| real == *own)
        })
    }
}

fn has_secret(env_file: &str) -> bool {
    let mut entries = without_comments(env_file).filter_map(|line| line.split_once('='));
    entries.any(|(key, value)| {
        let value = value.trim().trim_matches(['"', '\'']);
        secret_in(key.trim(), value, false).is_some_and(|secret| !secret.is_empty())
    })
}

/// Returns whether the Dockerfile copies the file by its name, and so on purpose.
fn is_named(path: &Path, dockerfile: &str) -> bool {
    let copies = without_comments(dockerfile).filter(|line| {
        let instruction = line.split_whitespace().next().unwrap_or_default();
        ["COPY", "ADD"].contains(&instruction.to_uppercase().as_str())
    });
    let mut words = copies.flat_map(|line| line.split([' ', '\t', '"']));
    words.any(|word| Path::new(word).file_name() == path.file_name())
}

fn without_comments(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .filter(|line| !line.trim_start().starts_with('#'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_with_a_password_or_key_has_a_secret() {
        for (text, expected) in [
            ("DB_PASSWORD=hunter2", true),
            ("A=1\r\nexport API_KEY='abc'\r\n", true),
            ("URL=postgres://app:hunter2@db/app", true),
            ("COMPOSE_PROJECT_NAME=the-long-project-name\nPORT=80", false),
            ("# DB_PASSWORD=hunter2\nAPI_KEY=\"\"", false),
        ] {
            assert_eq!(has_secret(text), expected, "{text}");
        }
    }

    #[test]
    fn a_file_is_copied_on_purpose_only_by_its_name() {
        for (dockerfile, expected) in [
            ("COPY .env /app/", true),
            ("copy [\"./.env\", \"/app/\"]", true),
            ("COPY . .\n# COPY .env .\nRUN rm .env", false),
            ("COPY .env.example /app/", false),
        ] {
            assert_eq!(
                is_named(Path::new("/p/.env"), dockerfile),
                expected,
                "{dockerfile}"
            );
        }
    }
}
