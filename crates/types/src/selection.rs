//! The choices and local files that make a checkout the project that is deployed.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::object::Sensitive;

/// The names that a Compose file has by default, in the order of preference.
pub const DEFAULT_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yaml",
    "docker-compose.yml",
];

/// The flags that select a project's files and services. Paths are relative, with `/`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Selection {
    /// Empty for the default file.
    pub files: Vec<String>,
    pub env_files: Vec<String>,
    pub profiles: Vec<String>,
    /// The profiles that an env file has set. They apply in a checkout that has no env file.
    pub default_profiles: Vec<String>,
    /// An entry of `x-environments`.
    pub environment: Option<String>,
    pub project_directory: Option<String>,
}

/// Describes the files of a deployment. Its paths are relative to the project's directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceRecord {
    pub selection: Selection,
    /// The path of the project's directory in its repository. Empty for the root.
    pub directory: String,
    /// The files came from the cluster's own checkout.
    pub is_checkout: bool,
    /// A digest of the directory's absolute path on the client. Empty if it is unknown.
    pub location: String,
    /// For a preview, the project's name in its Compose file. Empty if the file has none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub preview_of: String,
    /// The files that were deployed as ciphertext.
    pub encrypted: BTreeSet<String>,
    /// The IDs of the hazards that the files still have. The next deployment does not ask again.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub accepted: BTreeSet<String>,
    /// For each path that stays a bind mount, the digest of the repository's files there.
    pub binds: BTreeMap<String, String>,
    /// For a manual deployment, the digest of its version of each [`StoredFile`], by its path in the repository.
    pub local: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub mounted: MountedVersions,
    pub timeouts: Timeouts,
    /// `None` after a deployment of only some services.
    pub builds: Option<crate::promotion::Builds>,
}

/// The limits of `x-timeout`. A deployment that exceeds one is cancelled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Timeouts {
    /// Counts from the first change.
    pub deployment: Option<Duration>,
    pub step: Option<Duration>,
}

/// For each service, the version of each path with configuration or code that it mounts in place.
pub type MountedVersions = BTreeMap<String, BTreeMap<String, PathVersion>>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathVersion {
    pub digest: String,
    /// The last change of one of its files, in nanoseconds since the epoch.
    pub changed_at: i64,
    /// The end of its deployment, in the same unit.
    pub deployed_at: Option<i64>,
}

impl SourceRecord {
    /// Returns `None` for a deployment that has recorded nothing.
    pub fn parse(json: &str) -> Option<Self> {
        serde_json::from_str(json).ok()
    }
}

impl Selection {
    /// Takes each choice that is still open from `live`. The paths of the result are relative to
    /// `directory` in the repository.
    pub fn inherit(&mut self, live: &SourceRecord, directory: &str) {
        let below = Path::new(&live.directory).strip_prefix(directory).ok();
        let below = below.and_then(Path::to_str).unwrap_or_default();
        let rebase = |path: &String| match below {
            "" => path.clone(),
            _ => format!("{below}/{path}"),
        };
        let live = &live.selection;

        if self.files.is_empty() {
            self.files = live.files.iter().map(rebase).collect();
            self.project_directory = live.project_directory.as_ref().map(rebase);
            // Without a name, a later commit may use another default file.
            if self.files == [DEFAULT_FILES[0]] {
                self.files.clear();
            }
        }
        if self.profiles.is_empty() {
            self.profiles.clone_from(&live.profiles);
            self.default_profiles.clone_from(&live.default_profiles);
        }
        self.env_files = live.env_files.iter().map(rebase).collect();
        self.environment = self.environment.take().or_else(|| live.environment.clone());
    }
}

/// The mode and owner with which a file is deployed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    pub mode: u32,
    pub owner: (u32, u32),
}

/// A file or directory that the cluster adds to each checkout, because Git cannot supply it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredFile {
    /// In base64. `None` if only the attributes are stored.
    pub content: Option<Sensitive>,
    /// It is a directory that Git lacks.
    pub is_directory: bool,
    /// The ID of the encrypted blob that `content` stands for. Empty if Git lacks the file.
    pub replaces: String,
    pub attributes: Attributes,
}

impl StoredFile {
    /// The limits for one project. The leader rewrites all stored files with each result.
    pub const MAX_COUNT: usize = 1000;
    pub const MAX_BYTES: usize = 256 << 10;
}

/// The pathspecs that select the files which Git stores through a filter such as git-crypt.
pub const FILTERED: [&str; 2] = [":(exclude,attr:!filter)", ":(exclude,attr:filter=lfs)"];

/// The tool whose ciphertext no application can read.
pub const GIT_CRYPT: &str = "git-crypt";

/// Returns the tool that has encrypted a file, given its first few kilobytes.
pub fn encryption_of(start: &[u8]) -> Option<&'static str> {
    const SIGNATURES: [(&str, &str); 6] = [
        ("\0GITCRYPT\0", GIT_CRYPT),
        ("$ANSIBLE_VAULT;", "Ansible Vault"),
        ("age-encryption.org/", "age"),
        ("-----BEGIN AGE ENCRYPTED FILE", "age"),
        ("-----BEGIN PGP MESSAGE", "GnuPG"),
        ("U2FsdGVkX1", "OpenSSL"),
    ];

    let text = String::from_utf8_lossy(start);
    let found = SIGNATURES
        .iter()
        .find(|(signature, _)| text.starts_with(signature));
    found
        .map(|(_, tool)| *tool)
        .or_else(|| text.contains("ENC[AES256_GCM,").then_some("SOPS"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_choices_come_from_the_live_deployment() {
        let live = r#"{"directory": "apps/shop", "selection": {"files": ["compose.yaml"], "profiles": ["jobs"]}}"#;
        let live = SourceRecord::parse(live).unwrap();

        for (directory, files) in [
            ("apps/shop", &[][..]),
            ("apps", &["shop/compose.yaml"]),
            ("app", &[]),
        ] {
            let mut selection = Selection::default();
            selection.inherit(&live, directory);
            assert_eq!(selection.files, files);
            assert_eq!(selection.profiles, ["jobs"]);
        }

        let given = Selection {
            files: vec!["a.yaml".into()],
            profiles: vec![String::new()],
            ..Selection::default()
        };
        let mut selection = given.clone();
        selection.inherit(&live, "");
        assert_eq!(selection, given);
    }
}
