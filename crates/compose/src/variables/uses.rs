//! The record of where a service's Compose files use variables.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shoal_api_types::wire::{ServiceSpec, Variable};
use shoal_types::variable::USES_LABEL;

use super::text::{self, Token};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Uses {
    /// The entries of the environment whose values have variables.
    pub computed: BTreeMap<String, Vec<Token>>,
    /// The entries that are written without a value.
    pub passed: BTreeSet<String>,
    /// The paths in `env_file`. A later file takes precedence.
    pub env_files: Vec<String>,
    /// Those that also fill `${KEY}`, as with `--env-file`. `.env` is not listed.
    pub sources: BTreeSet<String>,
    /// The entries that came from those files, each with its path.
    pub listed: BTreeMap<String, String>,
    /// The variables that fill secrets, by the secret's target.
    pub files: BTreeMap<String, String>,
    /// The variables in the environment of `pre_start` steps.
    pub steps: BTreeSet<String>,
    /// The variables that only a deployment can apply, each with its keys, such as `image`.
    pub fixed: BTreeMap<String, BTreeSet<String>>,
    /// The IDs of the stored values that the deployment used for those.
    pub applied: BTreeMap<String, String>,
    /// The local values that it used instead, if the image or a route shows them anyway.
    pub shown: BTreeMap<String, String>,
    /// The variables whose values came from the deploying machine.
    pub local: BTreeSet<String>,
    /// The entries that a stored variable of the same name has added or replaced.
    pub replaced: BTreeMap<String, Original>,
    /// The stored variables that were meant for other services, which no longer name them.
    pub withheld: BTreeSet<String>,
}

/// What the key `environment` gives to an entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Original {
    Absent,
    Literal(String),
    /// The value may contain a password, so it is not kept.
    Computed,
}

impl Uses {
    pub fn of(spec: &ServiceSpec) -> Self {
        let label = spec.labels.get(USES_LABEL).map_or("", String::as_str);
        let mut uses: Self = serde_json::from_str(label).unwrap_or_default();

        // `service update` may have changed an entry.
        uses.computed.retain(|key, tokens| {
            entry(spec, key)
                .is_some_and(|value| text::replace(value, tokens, "", &|_| None).is_some())
        });
        uses
    }

    pub fn store(&self, spec: &mut ServiceSpec) {
        spec.labels.remove(USES_LABEL);
        if *self != Self::default()
            && let Ok(Value::Object(mut fields)) = serde_json::to_value(self)
        {
            fields.retain(|_, value| *value != json!({}) && *value != json!([]));
            spec.labels
                .insert(USES_LABEL.to_owned(), Value::Object(fields).to_string());
        }
    }

    /// Returns the variables that the files refer to.
    pub fn references(&self) -> BTreeSet<String> {
        self.interpolated(|_| false)
    }

    /// Returns the precedence of an env file, if the service reads it.
    pub fn position(&self, path: &str) -> Option<usize> {
        self.env_files.iter().rposition(|file| file == path)
    }

    /// Like [`Self::references`], without those inside the env files that `skips` selects.
    pub fn interpolated(&self, skips: impl Fn(&str) -> bool) -> BTreeSet<String> {
        let expressions = self
            .computed
            .iter()
            .filter(|(key, _)| !self.listed.get(*key).is_some_and(|file| skips(file)))
            .flat_map(|(_, tokens)| text::expressions(tokens));
        let mut names: BTreeSet<String> = expressions.map(|used| used.name.clone()).collect();
        names.extend(self.passed.iter().chain(&self.steps).cloned());
        names.extend(self.files.values().chain(self.fixed.keys()).cloned());
        names
    }

    /// Records the `local` values that are part of the image's name or of a route.
    pub fn record_shown(&mut self, spec: &ServiceSpec, local: &BTreeMap<String, String>) {
        for (name, keys) in &self.fixed {
            let Some(value) = local.get(name).filter(|value| !value.is_empty()) else {
                continue;
            };
            let shows = |text: &str| text.contains(value.as_str());
            if (keys.contains("image") && shows(spec.image()))
                || (keys.contains("x-routes") && spec.labels.values().any(|text| shows(text)))
            {
                self.shown.insert(name.clone(), value.clone());
            }
        }
    }

    /// Returns whether the deployment used the value of `stored` for the fixed variable `name`.
    pub fn has_applied(&self, name: &str, stored: Option<&Variable>) -> bool {
        if let Some(shown) = self.shown.get(name) {
            return stored.is_some_and(|variable| variable.value.as_ref() == Some(shown));
        }
        let id = stored.map(|variable| &variable.id);
        self.applied.get(name) == id && id.is_none_or(|id| !id.is_empty())
    }

    pub fn original(&self, spec: &ServiceSpec, key: &str) -> Original {
        match (self.replaced.get(key), entry(spec, key)) {
            (Some(original), _) => original.clone(),
            _ if self.passed.contains(key) || self.listed.contains_key(key) => Original::Absent,
            _ if self.computed.contains_key(key) => Original::Computed,
            (None, value) => {
                value.map_or(Original::Absent, |text| Original::Literal(text.to_owned()))
            }
        }
    }

    /// Returns whether `environment` gives `key` a value that does not depend on that variable.
    pub fn has_own_value(&self, spec: &ServiceSpec, key: &str) -> bool {
        let tokens = self.computed.get(key).map_or(&[][..], Vec::as_slice);
        self.original(spec, key) != Original::Absent
            && !text::expressions(tokens).any(|used| used.name == key)
    }
}

pub fn key_of(entry: &str) -> &str {
    entry.split_once('=').map_or(entry, |(key, _)| key)
}

pub fn environment(spec: &ServiceSpec) -> &[String] {
    let container = spec.task_template.container_spec.as_ref();
    container.map_or(&[], |container| &container.env)
}

/// Returns the value of an entry of the environment.
pub fn entry<'a>(spec: &'a ServiceSpec, key: &str) -> Option<&'a str> {
    environment(spec)
        .iter()
        .find_map(|entry| entry.strip_prefix(key)?.strip_prefix('='))
}
