//! Parameters of API calls.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// The filters of a request. For every key, an object must match at least one of the values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filters(BTreeMap<String, BTreeSet<String>>);

impl Filters {
    #[must_use]
    pub fn with(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.add(key, value);
        self
    }

    pub fn add(&mut self, key: impl Into<String>, value: impl Into<String>) {
        self.0.entry(key.into()).or_default().insert(value.into());
    }

    /// Removes and returns all values of `key`.
    pub fn take(&mut self, key: &str) -> BTreeSet<String> {
        self.0.remove(key).unwrap_or_default()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the query parameter, `{"key":{"value":true}}`, or an empty string if there are no filters.
    pub fn to_query(&self) -> String {
        if self.is_empty() {
            return String::new();
        }
        let set =
            |values: &BTreeSet<String>| values.iter().map(|v| (v.clone(), true)).collect::<Value>();
        let filters = self
            .0
            .iter()
            .map(|(key, values)| (key.clone(), set(values)));
        filters.collect::<Value>().to_string()
    }
}

/// Selects the logs of a container, task or service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogOptions {
    pub stdout: bool,
    pub stderr: bool,
    /// Keeps streaming new output.
    pub follow: bool,
    /// Prefixes each line with its time.
    pub timestamps: bool,
    /// Prefixes each line with its attributes, as `key=value,key=value `. For services and tasks, the attributes include the
    /// node, service and task IDs.
    pub details: bool,
    /// A Unix time with an optional fraction, or empty for no limit.
    pub since: String,
    pub until: String,
    /// The number of lines, or empty for all lines.
    pub tail: String,
}

/// Selects lines from the logs of a stack or service. Empty fields select everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogSearch {
    pub stack: String,
    /// The short names of services of the stack.
    pub services: Vec<String>,
    pub service_id: String,
    /// A task's full ID.
    pub task: String,
    /// A slot's number.
    pub replica: String,
    /// A Unix time with an optional fraction, or an RFC 3339 time.
    pub since: String,
    pub until: String,
    /// The number of lines at the end of the merged result.
    pub tail: Option<u64>,
    /// A regular expression.
    pub grep: String,
    pub ignore_case: bool,
    /// The number of lines before and after each match.
    pub context: Option<u64>,
    pub follow: bool,
}

/// Selects events.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EventOptions {
    pub filters: Filters,
    /// A Unix time with an optional fraction, or empty to start at the current time.
    pub since: String,
    /// A Unix time with an optional fraction, or empty to stream without end.
    pub until: String,
    /// Streams only the swarm events after the one with this cursor, unless it is empty.
    pub after: String,
}

/// Selects secrets or configs, which share the same calls and types.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataKind {
    Secret,
    Config,
}

impl DataKind {
    pub const ALL: [Self; 2] = [Self::Secret, Self::Config];

    pub fn singular(self) -> &'static str {
        match self {
            Self::Secret => "secret",
            Self::Config => "config",
        }
    }

    pub fn plural(self) -> &'static str {
        match self {
            Self::Secret => "secrets",
            Self::Config => "configs",
        }
    }
}
