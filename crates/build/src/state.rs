//! The state of a stage: its layers and configuration.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};
use shoal_engine::{
    Tree,
    image::{Digest, Image, Platform, Steps},
};

use crate::{
    ancestors::ANCESTORS_FIELD,
    settings::{ENTRY, Settings},
};

/// The default `PATH`.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The field of an image's configuration that holds its [`Steps`].
pub(crate) const STEPS_FIELD: &str = "shoal.steps";

/// The field of a multi-platform image's configurations that identifies the set of images. The node stores all platforms under
/// the ID of one of them, so that ID must change whenever another platform changes.
const PLATFORMS_FIELD: &str = "shoal.platforms";

/// An image that is being built. Cheap to clone, for stages that start from it.
#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) settings: Settings,
    /// The values of the `ARG`s declared so far.
    args: BTreeMap<String, Option<String>>,
    /// Their names in the order of declaration.
    declared: Vec<String>,
    /// Bytes of `args`.
    args_size: usize,
    /// The arguments that override an `ENV` of their name.
    later_args: BTreeSet<String>,
    /// Digests of the layers, lowest first.
    pub(crate) layers: Vec<Digest>,
    /// The layers' directories, topmost first.
    pub(crate) lower: Vec<String>,
    /// The files, if an earlier step of the stage has opened them.
    pub(crate) files: Option<Arc<Tree>>,
    /// The configuration document of the base image.
    document: Arc<Map<String, Value>>,
    /// One record for each stage from the base image on. Later stages share those of earlier ones.
    records: Vec<Arc<Record>>,
    /// The ID of the image or step that has these files. Empty if they combine several.
    pub(crate) image: String,
    /// When the latest layer was created, so that a fully cached build produces the same image.
    pub(crate) created: Option<String>,
    platforms_key: Option<String>,
}

/// The steps of one stage.
#[derive(Debug, Clone, Default)]
struct Record {
    history: Vec<Value>,
    steps: Steps,
}

impl State {
    pub(crate) fn scratch(platform: &Platform) -> Self {
        let mut document = json!({"architecture": platform.architecture, "os": platform.os});
        // The variant is omitted for the host's own platform.
        if let Some(variant) = platform
            .variant
            .as_ref()
            .filter(|_| *platform != Platform::host())
        {
            document["variant"] = json!(variant);
        }
        // BuildKit sets these two for `FROM scratch`.
        let mut settings = Settings::default();
        settings.set_env("PATH", DEFAULT_PATH);
        settings.set("WorkingDir", json!("/"));
        Self::new(settings, document.as_object().cloned().unwrap_or_default())
    }

    fn new(settings: Settings, document: Map<String, Value>) -> Self {
        Self {
            settings,
            document: Arc::new(document),
            records: vec![Arc::default()],
            ..Self::default()
        }
    }

    pub(crate) fn of(image: &Image) -> Self {
        let document = image.config.to_value();
        let mut document = document.as_object().cloned().unwrap_or_default();
        document.remove(ANCESTORS_FIELD);
        let mut field = |key: &str| document.remove(key).unwrap_or_default();
        let settings = Settings::new(field("config").as_object().cloned().unwrap_or_default());
        let record = Record {
            history: field("history").as_array().cloned().unwrap_or_default(),
            steps: Steps::new(),
        };
        Self {
            layers: image.diff_ids().to_vec(),
            lower: image.lower.clone(),
            image: image.id.to_string(),
            records: vec![Arc::new(record)],
            created: field("created").as_str().map(str::to_owned),
            ..Self::new(settings, document)
        }
    }

    /// Sets the image's platform, overriding that of the base image.
    pub(crate) fn set_platform(&mut self, platform: &Platform) {
        if self.document.get("architecture") != Some(&json!(platform.architecture)) {
            let document = Arc::make_mut(&mut self.document);
            document.remove("variant");
            document.extend(Arc::unwrap_or_clone(Self::scratch(platform).document));
        }
    }

    pub(crate) fn set_ancestors(&mut self, ids: &BTreeSet<String>) {
        Arc::make_mut(&mut self.document).insert(ANCESTORS_FIELD.to_owned(), json!(ids));
    }

    /// Marks the image as a member of the multi-platform image `key`.
    pub(crate) fn set_platforms_key(&mut self, key: &str) {
        self.platforms_key = Some(key.to_owned());
    }

    /// Returns the initial state of a stage that is based on this one. The image's variables apply again there.
    pub(crate) fn inherited(&self) -> Self {
        let mut next = self.clone();
        next.settings = Settings::new(self.settings.config());
        next.later_args.clear();
        next.platforms_key = None;
        next.records.push(Arc::default());
        next
    }

    /// Approximate bytes of the settings and arguments.
    pub(crate) fn size(&self) -> usize {
        self.settings.size() + self.args_size
    }

    /// Declares a build argument. Without a value it keeps the one it has. With `overrides`, it hides an `ENV` of its name.
    pub(crate) fn set_arg(&mut self, name: &str, value: Option<String>, overrides: bool) {
        let slot = self.args.entry(name.to_owned()).or_insert_with(|| {
            self.declared.push(name.to_owned());
            self.args_size += ENTRY + name.len();
            None
        });
        if let Some(value) = value {
            self.args_size += value.len();
            self.args_size -= slot.replace(value).map_or(0, |old| old.len());
            if overrides {
                self.later_args.insert(name.to_owned());
            }
        }
    }

    pub(crate) fn set_env(&mut self, name: &str, value: &str) {
        self.settings.set_env(name, value);
        self.later_args.remove(name);
    }

    /// The value of an `ENV` or `ARG`.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        let set = self.settings.variable(name);
        let set = set.filter(|_| !self.later_args.contains(name));
        let value = set.or_else(|| self.args.get(name)?.as_deref());
        value.map(str::to_owned)
    }

    /// The environment of a `RUN`.
    pub(crate) fn environment(&self) -> BTreeMap<String, String> {
        let args = self.args.iter();
        let args = args.filter_map(|(name, value)| Some((name.clone(), value.clone()?)));
        let mut env: BTreeMap<String, String> = args.collect();
        for entry in self.settings.env() {
            let (name, value) = entry.split_once('=').unwrap_or((entry, ""));
            if !self.later_args.contains(name) {
                env.insert(name.to_owned(), value.to_owned());
            }
        }
        env
    }

    /// The build arguments as the history shows them before the command of a `RUN`: `|2 a=1 b=2 `.
    pub(crate) fn shown_args(&self, is_classic: bool) -> String {
        let mut names: Vec<&String> = self.declared.iter().collect();
        if is_classic {
            names.retain(|name| {
                self.args[*name].is_some() && self.settings.variable(name).is_none()
            });
            names.sort();
        }
        if names.is_empty() {
            return String::new();
        }
        let mut shown = format!("|{} ", names.len());
        for name in names {
            let value = self.variable(name).unwrap_or_default();
            shown.extend([name.as_str(), "=", &value, " "]);
        }
        shown
    }

    /// Returns the steps that have built this image, including those of the stages that it is based on.
    pub(crate) fn steps(&self) -> Steps {
        let records = self.records.iter();
        records.flat_map(|record| record.steps.clone()).collect()
    }

    fn record(&mut self) -> &mut Record {
        let last = self.records.last_mut();
        Arc::make_mut(last.expect("every state has a record"))
    }

    /// Continues with the files that a step produced.
    pub(crate) fn adopt(&mut self, key: String, image: &Image, created_by: &str) {
        self.image = image.id.to_string();
        let added = image.diff_ids().get(self.layers.len()).cloned();
        let is_changed = added.is_some();
        self.layers.extend(added.clone());
        let created = image.created.unwrap_or_default();
        self.record().steps.insert(key, (added, created));
        self.lower.clone_from(&image.lower);
        self.created = image.created.map(|created| created.to_string());
        self.add_history(created_by, !is_changed);
    }

    /// Adds a layer that was built independently of the ones below.
    pub(crate) fn add_linked_layer(&mut self, key: String, image: &Image, created_by: &str) {
        self.image.clear();
        let added = image.diff_ids().first().cloned();
        let created = image.created.unwrap_or_default();
        self.record().steps.insert(key, (added, created));
        self.layers.extend(image.diff_ids().iter().cloned());
        // Overlayfs rejects a repeated directory. Keeping only the upper one gives the same files.
        self.lower.retain(|name| !image.lower.contains(name));
        self.lower.splice(0..0, image.lower.iter().cloned());
        self.created = image.created.map(|created| created.to_string());
        self.add_history(created_by, image.lower.is_empty());
    }

    /// Adds a history entry. `is_empty` marks a step without a layer.
    pub(crate) fn add_history(&mut self, created_by: &str, is_empty: bool) {
        let mut step = json!({"created_by": created_by, "comment": "shoal"});
        if let Some(created) = &self.created {
            step["created"] = json!(created);
        }
        if is_empty {
            step["empty_layer"] = json!(true);
        }
        self.record().history.push(step);
    }

    /// Returns the image's configuration document. `epoch` overrides the creation time.
    pub(crate) fn document(&self, epoch: Option<&str>, author: Option<&str>) -> Vec<u8> {
        let mut document = (*self.document).clone();
        for gone in [
            "container",
            "container_config",
            "docker_version",
            "id",
            "parent",
            PLATFORMS_FIELD,
        ] {
            document.remove(gone);
        }
        let (mut history, mut steps) = (Vec::new(), self.steps());
        for record in &self.records {
            history.extend(record.history.iter().cloned());
        }
        if let Some(epoch) = epoch {
            for (_, created) in steps.values_mut() {
                *created = epoch.parse().unwrap_or_default();
            }
            for step in &mut history {
                step["created"] = json!(epoch);
            }
        }
        let created = epoch.map(str::to_owned).or_else(|| self.created.clone());
        let fields = [
            ("created", json!(created)),
            ("config", Value::Object(self.settings.config())),
            ("rootfs", json!({"type": "layers", "diff_ids": self.layers})),
            (STEPS_FIELD, json!(steps)),
            ("history", Value::Array(history)),
        ];
        document.extend(fields.map(|(key, value)| (key.to_owned(), value)));
        if let Some(key) = &self.platforms_key {
            document.insert(PLATFORMS_FIELD.to_owned(), json!(key));
        }
        if let Some(author) = author {
            document.insert("author".to_owned(), json!(author));
        }
        serde_json::to_vec(&document).expect("a JSON value is serializable")
    }
}

/// Returns the cache key for the inputs of a step.
pub(crate) fn key(parts: &serde_json::Value) -> String {
    hex::encode(Sha256::digest(parts.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_arg_hides_an_env_in_its_own_stage_only() {
        let mut state = State::scratch(&Platform::host());
        state.set_env("MODE", "env");
        state.set_arg("MODE", Some("arg".to_owned()), true);
        state.set_arg("UNSET", None, true);
        state.set_arg("A", Some("1".to_owned()), true);
        assert_eq!(state.environment()["MODE"], "arg");
        assert_eq!(state.shown_args(false), "|3 MODE=arg UNSET= A=1 ");
        assert_eq!(state.shown_args(true), "|1 A=1 ");
        let next = state.inherited();
        assert_eq!(next.variable("MODE").as_deref(), Some("env"));
        assert_eq!(next.environment()["MODE"], "env");
        assert_eq!(next.environment()["A"], "1");
    }
}
