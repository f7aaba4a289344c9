//! What a stage has come to.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use shoal_engine::image::{Digest, Image, Platform};

use crate::{
    reuse::{self, Steps},
    settings::Settings,
};

/// Where programs are, unless an image says otherwise.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// An image in the making: files and configuration. Cheap enough to be copied where another stage begins with it.
#[derive(Debug, Clone)]
pub(crate) struct State {
    pub(crate) settings: Settings,
    /// Values of `ARG`s that were named so far.
    pub(crate) args: BTreeMap<String, String>,
    /// Those of them that came after an `ENV` of their name, and count instead of it.
    pub(crate) later_args: BTreeSet<String>,
    /// Digests of the layers, lowest first.
    pub(crate) layers: Vec<Digest>,
    /// Their directories, the top one first.
    pub(crate) lower: Vec<String>,
    /// The configuration document that it began with.
    document: Map<String, Value>,
    history: Vec<Value>,
    steps: Steps,
    /// Id of the image or the step that the files are of; empty: they are of several.
    pub(crate) image: String,
    /// When the latest layer was made: a build that finds everything done gives the same image again.
    created: Option<String>,
}

impl State {
    pub(crate) fn scratch(platform: &Platform) -> Self {
        let mut document = json!({"architecture": platform.architecture, "os": platform.os});
        // As the node itself is called, which needs none.
        if let Some(variant) = platform
            .variant
            .as_ref()
            .filter(|_| *platform != Platform::host())
        {
            document["variant"] = json!(variant);
        }
        // Docker's builder gives these two to what begins with nothing.
        let mut settings = Settings::default();
        settings.set_env("PATH", DEFAULT_PATH);
        settings.set("WorkingDir", json!("/"));
        Self {
            settings,
            args: BTreeMap::new(),
            later_args: BTreeSet::new(),
            layers: Vec::new(),
            lower: Vec::new(),
            document: document.as_object().cloned().unwrap_or_default(),
            history: Vec::new(),
            steps: Steps::new(),
            image: String::new(),
            created: None,
        }
    }

    pub(crate) fn of(image: &Image) -> Self {
        let document: Value =
            serde_json::from_slice(image.config.raw()).expect("the store has read it before");
        let field = |key: &str| document.get(key).cloned().unwrap_or_default();
        Self {
            settings: Settings::new(field("config").as_object().cloned().unwrap_or_default()),
            args: BTreeMap::new(),
            later_args: BTreeSet::new(),
            layers: image.diff_ids().to_vec(),
            lower: image.lower.clone(),
            image: image.id.to_string(),
            steps: Steps::new(),
            history: field("history").as_array().cloned().unwrap_or_default(),
            created: field("created").as_str().map(str::to_owned),
            document: document.as_object().cloned().unwrap_or_default(),
        }
    }

    /// Declares what the image is for, whatever its last stage began with.
    pub(crate) fn set_platform(&mut self, platform: &Platform) {
        if self.document.get("architecture") != Some(&json!(platform.architecture)) {
            self.document.remove("variant");
            self.document.extend(Self::scratch(platform).document);
        }
    }

    /// Another stage goes on from here.
    pub(crate) fn inherited(&self) -> Self {
        let mut next = self.clone();
        next.settings = Settings::new(self.settings.config().clone());
        next
    }

    /// What a variable is worth: the latest of `ENV` and `ARG` counts.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        let set = self.settings.variable(name);
        let set = set.filter(|_| !self.later_args.contains(name));
        set.or_else(|| self.args.get(name).cloned())
    }

    /// Notes a step that changed the configuration alone.
    pub(crate) fn note(&mut self, what: &str) {
        self.remember(what, true);
    }

    /// Goes on with the files that a step left.
    pub(crate) fn adopt(&mut self, key: String, image: &Image, what: &str) {
        self.image = image.id.to_string();
        self.steps.insert(
            key,
            (
                image.diff_ids().get(self.layers.len()).cloned(),
                image.created.unwrap_or_default(),
            ),
        );
        let is_changed = self.layers != image.diff_ids();
        self.layers = image.diff_ids().to_vec();
        self.lower.clone_from(&image.lower);
        self.created = image.created.map(|created| created.to_string());
        self.remember(what, !is_changed);
    }

    /// Lays a layer on top that was made by itself.
    pub(crate) fn lay(&mut self, key: String, image: &Image, what: &str) {
        self.image.clear();
        self.steps.insert(
            key,
            (
                image.diff_ids().first().cloned(),
                image.created.unwrap_or_default(),
            ),
        );
        self.layers.extend(image.diff_ids().iter().cloned());
        // Overlayfs refuses one directory twice; the upper one of two shows the same.
        self.lower.retain(|name| !image.lower.contains(name));
        self.lower.splice(0..0, image.lower.iter().cloned());
        self.created = image.created.map(|created| created.to_string());
        self.remember(what, image.lower.is_empty());
    }

    fn remember(&mut self, what: &str, is_empty: bool) {
        let mut step = json!({"created_by": what, "comment": "shoal"});
        if let Some(created) = &self.created {
            step["created"] = json!(created);
        }
        if is_empty {
            step["empty_layer"] = json!(true);
        }
        self.history.push(step);
    }

    /// The configuration document of the image. `epoch` replaces the time at which it was made.
    pub(crate) fn document(&self, epoch: Option<&str>, author: Option<&str>) -> Vec<u8> {
        let mut document = self.document.clone();
        for gone in [
            "container",
            "container_config",
            "docker_version",
            "id",
            "parent",
        ] {
            document.remove(gone);
        }
        let mut history = self.history.clone();
        let mut steps = self.steps.clone();
        if let Some(epoch) = epoch {
            for (_, created) in steps.values_mut() {
                *created = epoch.parse().unwrap_or_default();
            }
            for step in &mut history {
                step["created"] = json!(epoch);
            }
        }
        let now = || jiff::Timestamp::now().to_string();
        let created = epoch.map(str::to_owned).or_else(|| self.created.clone());
        let fields = [
            ("created", json!(created.unwrap_or_else(now))),
            ("config", Value::Object(self.settings.config().clone())),
            ("rootfs", json!({"type": "layers", "diff_ids": self.layers})),
            (reuse::FIELD, json!(steps)),
            ("history", Value::Array(history)),
        ];
        document.extend(fields.map(|(key, value)| (key.to_owned(), value)));
        if let Some(author) = author {
            document.insert("author".to_owned(), json!(author));
        }
        serde_json::to_vec(&document).expect("a JSON value prints")
    }
}
