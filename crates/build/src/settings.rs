//! The configuration of an image that is being built.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use shoal_engine::image::{dockerfile::port_range, pattern::clean};

use crate::parse::{Command, Healthcheck};

/// The bytes that an entry counts in addition to its text.
pub(crate) const ENTRY: usize = 16;

/// The `config` of an image, with Docker's field names.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Settings {
    /// All fields except `Env`.
    config: Map<String, Value>,
    /// `NAME=value`.
    env: Vec<String>,
    /// The index in `env` of each name.
    positions: BTreeMap<String, usize>,
    /// Approximate size in bytes.
    size: usize,
    /// This build has set `CMD`, so a new entrypoint keeps it.
    has_own_command: bool,
}

impl Settings {
    pub(crate) fn new(config: Map<String, Value>) -> Self {
        let mut settings = Self {
            size: config.values().map(size_of_value).sum(),
            config,
            ..Self::default()
        };
        settings.env = settings.list("Env");
        if !settings.env.is_empty() {
            settings.config.remove("Env");
        }
        for (position, entry) in settings.env.iter().enumerate() {
            let name = entry.split('=').next().unwrap_or_default();
            settings
                .positions
                .entry(name.to_owned())
                .or_insert(position);
        }
        settings
    }

    pub(crate) fn config(&self) -> Map<String, Value> {
        let mut config = self.config.clone();
        if !self.env.is_empty() {
            config.insert("Env".to_owned(), json!(self.env));
        }
        config
    }

    pub(crate) fn size(&self) -> usize {
        self.size
    }

    pub(crate) fn text(&self, key: &str) -> &str {
        self.config.get(key).and_then(Value::as_str).unwrap_or("")
    }

    fn list(&self, key: &str) -> Vec<String> {
        let list = self.config.get(key).and_then(Value::as_array);
        let words = list.into_iter().flatten().filter_map(Value::as_str);
        words.map(str::to_owned).collect()
    }

    /// `NAME=value`.
    pub(crate) fn env(&self) -> &[String] {
        &self.env
    }

    pub(crate) fn variable(&self, name: &str) -> Option<&str> {
        self.env[*self.positions.get(name)?].get(name.len() + 1..)
    }

    pub(crate) fn set_env(&mut self, name: &str, value: &str) {
        let entry = format!("{name}={value}");
        self.size += entry.len();
        if let Some(position) = self.positions.get(name) {
            self.size -= std::mem::replace(&mut self.env[*position], entry).len();
        } else {
            self.size += ENTRY;
            self.positions.insert(name.to_owned(), self.env.len());
            self.env.push(entry);
        }
    }

    pub(crate) fn set(&mut self, key: &str, value: Value) {
        self.size += size_of_value(&value);
        let old = self.config.insert(key.to_owned(), value);
        self.size -= old.as_ref().map_or(0, size_of_value);
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.size -= self.config.remove(key).as_ref().map_or(0, size_of_value);
    }

    fn add(&mut self, key: &str, name: String, value: Value) {
        if !self.config.get(key).is_some_and(Value::is_object) {
            self.set(key, json!({}));
        }
        if let Some(Value::Object(entries)) = self.config.get_mut(key) {
            let length = name.len();
            self.size += length + size_of_value(&value);
            let old = entries.insert(name, value);
            self.size -= old.map_or(0, |old| length + size_of_value(&old));
        }
    }

    pub(crate) fn set_label(&mut self, name: String, value: String) {
        self.add("Labels", name, json!(value));
    }

    pub(crate) fn set_command(&mut self, command: &Command) {
        let words = self.words(command);
        self.set("Cmd", json!(words));
        self.has_own_command = true;
    }

    /// A new entrypoint clears the inherited `CMD`.
    pub(crate) fn set_entrypoint(&mut self, command: &Command) {
        let words = self.words(command);
        self.set("Entrypoint", json!(words));
        if !self.has_own_command {
            self.remove("Cmd");
        }
    }

    /// Returns the argument list of a command.
    pub(crate) fn words(&self, command: &Command) -> Vec<String> {
        match command {
            Command::Exec(words) => words.clone(),
            Command::Shell(line) if line.is_empty() => Vec::new(),
            Command::Shell(line) => {
                let mut shell = self.list("Shell");
                if shell.is_empty() {
                    shell = ["/bin/sh", "-c"].map(str::to_owned).to_vec();
                }
                shell.push(line.clone());
                shell
            }
        }
    }

    /// Adds a port or a range, and returns the number of ports. Returns `None` if `word` is neither.
    pub(crate) fn expose(&mut self, word: &str) -> Option<usize> {
        // A host port has no meaning here, but Docker accepts one.
        let ports = port_range(word.rsplit(':').next().unwrap_or(word))?;
        let count = ports.len();
        for port in ports {
            self.add("ExposedPorts", port, json!({}));
        }
        Some(count)
    }

    pub(crate) fn add_volume(&mut self, path: String) {
        self.add("Volumes", path, json!({}));
    }

    /// The volumes as clean absolute paths.
    pub(crate) fn volumes(&self) -> Vec<String> {
        let volumes = self.config.get("Volumes").and_then(Value::as_object);
        volumes
            .into_iter()
            .flatten()
            .map(|(path, _)| format!("/{}", clean(path)))
            .collect()
    }

    /// The working directory as a clean absolute path.
    pub(crate) fn directory(&self) -> String {
        format!("/{}", clean(self.text("WorkingDir")))
    }

    /// Changes the working directory. BuildKit stores an absolute path as it is written; the classic builder cleans it.
    pub(crate) fn enter(&mut self, path: &str, is_classic: bool) {
        let directory = match (path.starts_with('/'), is_classic) {
            (true, false) => path.to_owned(),
            (true, true) => format!("/{}", clean(path)),
            (false, _) => format!("/{}", clean(&format!("{}/{path}", self.directory()))),
        };
        self.set("WorkingDir", json!(directory));
    }

    pub(crate) fn set_health(&mut self, check: Option<&Healthcheck>) {
        let value = match check {
            None => json!({"Test": ["NONE"]}),
            Some(check) => {
                let test = match &check.command {
                    Command::Shell(line) => vec!["CMD-SHELL".to_owned(), line.clone()],
                    Command::Exec(words) => {
                        let mut test = vec!["CMD".to_owned()];
                        test.extend(words.iter().cloned());
                        test
                    }
                };
                let mut value = json!({"Test": test});
                for (key, duration) in [
                    ("Interval", check.interval),
                    ("Timeout", check.timeout),
                    ("StartPeriod", check.start_period),
                    ("StartInterval", check.start_interval),
                ] {
                    if !duration.is_zero() {
                        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
                        value[key] = json!(nanos);
                    }
                }
                if check.retries > 0 {
                    value["Retries"] = json!(check.retries);
                }
                value
            }
        };
        self.set("Healthcheck", value);
    }

    pub(crate) fn add_trigger(&mut self, text: &str) {
        if let Some(Value::Array(triggers)) = self.config.get_mut("OnBuild") {
            self.size += ENTRY + text.len();
            triggers.push(json!(text));
        } else {
            self.set("OnBuild", json!([text]));
        }
    }

    /// The `ONBUILD` triggers of the base image. They are removed from the built image.
    pub(crate) fn take_triggers(&mut self) -> Vec<String> {
        let triggers = self.list("OnBuild");
        self.remove("OnBuild");
        triggers
    }
}

fn size_of_value(value: &Value) -> usize {
    let content = match value {
        Value::String(text) => text.len(),
        Value::Array(values) => values.iter().map(size_of_value).sum(),
        Value::Object(entries) => {
            let entries = entries.iter();
            entries
                .map(|(name, value)| name.len() + size_of_value(value))
                .sum()
        }
        _ => 0,
    };
    ENTRY + content
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::{bytes, duration};
    use std::time::Duration;

    #[test]
    fn another_entry_point_does_without_the_old_arguments() {
        let Value::Object(config) = json!({"Cmd": ["old"], "Shell": ["/bin/bash", "-c"]}) else {
            unreachable!()
        };
        let mut settings = Settings::new(config);
        settings.set_entrypoint(&Command::Shell("run".to_owned()));
        assert_eq!(
            settings.config()["Entrypoint"],
            json!(["/bin/bash", "-c", "run"])
        );
        assert_eq!(settings.config().get("Cmd"), None);
        settings.set_command(&Command::Exec(vec!["a".to_owned()]));
        settings.set_entrypoint(&Command::Exec(Vec::new()));
        assert_eq!(settings.config()["Cmd"], json!(["a"]));
    }

    #[test]
    fn directories_are_entered_from_where_one_is() {
        let mut settings = Settings::default();
        for (path, is_classic, stored) in [
            ("a/", false, "/a"),
            ("b/../c", false, "/a/c"),
            ("/d/", false, "/d/"),
            ("e", false, "/d/e"),
            ("/d/", true, "/d"),
            ("/", true, "/"),
        ] {
            settings.enter(path, is_classic);
            assert_eq!(settings.text("WorkingDir"), stored);
        }
    }

    #[test]
    fn a_replaced_value_counts_once() {
        let mut settings = Settings::default();
        for _ in 0..3 {
            settings.set_env("a", &"x".repeat(1000));
            settings.set_label("b".to_owned(), "x".repeat(1000));
            settings.set("User", json!("x".repeat(1000)));
        }
        assert!((3000..3200).contains(&settings.size()));
    }

    #[test]
    fn variables_ports_and_durations() {
        let mut settings = Settings::default();
        settings.set_env("a", "1");
        settings.set_env("ab", "2");
        settings.set_env("a", "3=4");
        assert_eq!(settings.env(), ["a=3=4", "ab=2"]);
        assert_eq!(settings.variable("a"), Some("3=4"));
        assert_eq!(settings.variable("b"), None);
        settings.expose("80-81/UDP").unwrap();
        assert!(settings.expose("0").is_none() && settings.expose("9/x").is_none());
        assert_eq!(
            settings.config()["ExposedPorts"],
            json!({"80/udp": {}, "81/udp": {}})
        );
        assert_eq!(duration("1m30.5s"), Some(Duration::from_millis(90_500)));
        assert_eq!((duration("5"), duration("")), (None, None));
        assert_eq!(
            (bytes("64MB"), bytes(" 1Ki"), bytes("x")),
            (Some(64 << 20), Some(1024), None)
        );
    }
}
