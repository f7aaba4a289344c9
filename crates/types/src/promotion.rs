//! What one project needs to know in order to run the images of another.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The builds of a deployment of all services.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Builds {
    /// The settings of each build, by the key of its service. They have a digest of each value,
    /// because a build argument may be secret.
    pub settings: BTreeMap<String, BTreeMap<String, String>>,
    /// The built images, by the keys of the services that run them.
    pub images: BTreeMap<String, String>,
}

/// The live deployment of the project whose images are promoted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Promotion {
    pub project: String,
    pub number: u64,
    /// The hash of its commit, and those of later commits with the same files. Empty without Git.
    pub commits: Vec<String>,
    /// Its checkout had uncommitted changes.
    pub is_dirty: bool,
    pub builds: Builds,
    /// The images from registries, by the keys of their services.
    pub pulled: BTreeMap<String, String>,
}

impl Promotion {
    pub fn has_commit(&self, hash: &str) -> bool {
        !self.is_dirty && self.commits.iter().any(|own| own == hash)
    }

    /// Returns the text for the history of the project that takes the images.
    pub fn origin(&self) -> String {
        format!("deployment {} of {}", self.number, self.project)
    }
}
