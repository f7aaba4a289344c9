//! What the configuration of an image says about its data.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The most entries of each list, and the most bytes of each entry.
const MAX_ENTRIES: usize = 32;
const MAX_LENGTH: usize = 200;

/// The names of Debian's releases from 9 on.
const DEBIAN: [&str; 7] = [
    "stretch", "buster", "bullseye", "bookworm", "trixie", "forky", "duke",
];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ImageTraits {
    pub volumes: BTreeSet<String>,
    pub working_dir: String,
    /// The variables that have an absolute path or a version. Others may be secret.
    pub env: BTreeMap<String, String>,
    /// `alpine`, the name of a Debian release, or empty.
    pub base: String,
}

impl ImageTraits {
    /// Reads an image's configuration document.
    pub fn of(document: &Value) -> Self {
        let config = &document["config"];
        let path = |text: &str| format!("{:.MAX_LENGTH$}", text.trim_end_matches('/'));
        let volumes = config["Volumes"]
            .as_object()
            .into_iter()
            .flat_map(|all| all.keys());

        let entries = config["Env"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        let pairs = entries
            .filter(|entry| entry.len() <= MAX_LENGTH)
            .filter_map(|entry| entry.split_once('='));
        let public = pairs.filter(|(key, value)| {
            let is_path = value.starts_with('/') && !value.contains([':', '+', '=']);
            (is_path && *key != "PATH") || key.ends_with("_VERSION") || key.ends_with("_MAJOR")
        });
        let env: BTreeMap<_, _> = public
            .take(MAX_ENTRIES)
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();

        let first_step = document["history"][0]["created_by"]
            .as_str()
            .unwrap_or_default();
        let base = env
            .get("PG_VERSION")
            .and_then(|version| packaged_for(version));
        Self {
            volumes: volumes
                .take(MAX_ENTRIES)
                .map(|volume| path(volume))
                .collect(),
            working_dir: path(config["WorkingDir"].as_str().unwrap_or_default()),
            base: base
                .or_else(|| Self::base_in(first_step))
                .unwrap_or_default()
                .to_owned(),
            env,
        }
    }

    /// Returns the official name and the version of the database in the image, whatever the image is
    /// called. An application may have such a variable for its client, but no such volume.
    pub fn database(&self) -> Option<(&'static str, &str)> {
        const PREFIXES: [(&str, &str); 7] = [
            ("postgres", "PG"),
            ("mariadb", "MARIADB"),
            ("mysql", "MYSQL"),
            ("mongo", "MONGO"),
            ("valkey", "VALKEY"),
            ("redis", "REDIS"),
            ("rabbitmq", "RABBITMQ"),
        ];

        PREFIXES.into_iter().find_map(|(name, prefix)| {
            let version = self.version(prefix)?;
            let mut directories = crate::database::Database::of_image(name)?.directories();
            let is_server = directories.any(|own| {
                own == self.working_dir
                    || self
                        .volumes
                        .iter()
                        .any(|volume| own.starts_with(volume.as_str()))
            });
            is_server.then_some((name, version))
        })
    }

    /// Returns the numbers in `PREFIX_VERSION`, such as `11.4.7` in `1:11.4.7+maria~ubu2404`.
    pub fn version(&self, prefix: &str) -> Option<&str> {
        let text = ["VERSION", "MAJOR"]
            .iter()
            .find_map(|end| self.env.get(&format!("{prefix}_{end}")))?;
        let text = text.rsplit(':').next()?.trim_start_matches('v');
        text.split(|c: char| !c.is_ascii_digit() && c != '.')
            .next()
            .filter(|numbers| !numbers.is_empty())
    }

    /// Finds the name of a distribution in a tag or a build step.
    pub fn base_in(text: &str) -> Option<&'static str> {
        DEBIAN
            .into_iter()
            .chain(["alpine"])
            .find(|name| text.contains(name))
    }
}

/// PostgreSQL's packages for Debian 12 end with `pgdg12+1` or `pgdg120+1`.
fn packaged_for(version: &str) -> Option<&'static str> {
    let release = version.split_once("pgdg")?.1;
    let found = DEBIAN
        .into_iter()
        .zip(9_u8..)
        .find(|(_, number)| release.starts_with(&number.to_string()));
    found.map(|(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_and_versions_are_read() {
        let env = [
            "PGDATA=/data/pg",
            "PG_VERSION=17.5-1.pgdg120+1",
            "TOKEN=secret",
            "PATH=/bin",
        ];
        let traits = ImageTraits::of(
            &serde_json::json!({"config": {"Env": env, "Volumes": {"/data/": {}}}}),
        );

        assert!(traits.env.keys().eq(["PGDATA", "PG_VERSION"]));
        assert!(traits.volumes.iter().eq(["/data"]));
        assert_eq!(traits.base, "bookworm");
        assert_eq!(ImageTraits::of(&Value::Null), ImageTraits::default());
    }
}
