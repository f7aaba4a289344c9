//! Parsers for fields that may be written in more than one way.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::wire::Map;

use super::{
    fault::Faults,
    field::{Field, list_of, parse, sections},
    node::{Data, Node},
};
use crate::syntax::{Bytes, ShellWords, without_brackets};

/// Parses a list of strings, or a string as a list of one.
pub(super) fn string_or_list(node: &Node) -> Result<Vec<String>, Faults> {
    match &node.data {
        Data::List(_) => Vec::read(node),
        Data::Text(text) => Ok(vec![text.clone()]),
        _ => Err(node.fault("must be a string or list")),
    }
}

/// A command, which a later file replaces as a whole. A string is split into words as a shell does.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Words(pub Vec<String>);

impl Field for Words {
    fn read(node: &Node) -> Result<Self, Faults> {
        match node.data {
            Data::Text(_) => parse(node, "string").map(|ShellWords(words)| Self(words)),
            _ => string_or_list(node).map(Self),
        }
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// Parses the command of a health check. A string is run by a shell.
pub(super) fn health_test(node: &Node) -> Result<Words, Faults> {
    match node.as_text() {
        Some(command) => Ok(Words(vec!["CMD-SHELL".to_owned(), command.to_owned()])),
        None => Words::read(node),
    }
}

/// Returns any scalar as text. Numbers stay as they were typed.
fn scalar(node: &Node, expected: &str) -> Result<String, Faults> {
    node.printed()
        .ok_or_else(|| node.fault(format!("must be a {expected}")))
}

pub(super) fn string_or_number(node: &Node) -> Result<String, Faults> {
    scalar(node, "string or number")
}

pub(super) fn strings_or_numbers(node: &Node) -> Result<Vec<String>, Faults> {
    list_of(node, string_or_number)
}

/// Parses a number of bytes, or a string with a unit. Unlike [`Bytes`], the result is written as a number.
pub(super) fn size(node: &Node) -> Result<i64, Faults> {
    Bytes::read(node).map(i64::from)
}

/// Parses a mapping, or a list of `KEY=VALUE`. A key without a value maps to `None`.
fn optional_pairs(node: &Node) -> Result<BTreeMap<String, Option<String>>, Faults> {
    let mut all = BTreeMap::new();
    if let Data::List(items) = &node.data {
        for (index, item) in items.iter().enumerate() {
            let text = String::read(item).map_err(|fault| fault.under(index))?;
            match text.split_once('=') {
                Some((key, value)) => all.insert(key.to_owned(), Some(value.to_owned())),
                None => all.insert(text, None),
            };
        }
        return Ok(all);
    }
    for entry in node.as_map("mapping or list")? {
        let value = scalar(&entry.value, "string, number or null")
            .map_err(|fault| fault.under(&entry.key))?;
        let given = entry.value.data != Data::Null;
        all.insert(entry.key.clone(), given.then_some(value));
    }
    Ok(all)
}

/// Environment variables. One without a value takes it from the client's environment, if it is set there.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Variables(
    pub BTreeMap<String, Option<String>>,
    /// The names set by `environment`, which take precedence over any `env_file`.
    BTreeSet<String>,
);

impl Variables {
    /// Removes the values that `over` lists without one.
    pub(super) fn forget_unset(&mut self, over: &Self) {
        self.0.retain(|name, _| over.0.get(name) != Some(&None));
    }
}

impl Field for Variables {
    fn read(node: &Node) -> Result<Self, Faults> {
        let all = optional_pairs(node)?;
        let named = all.keys().cloned().collect();
        Ok(Self(all, named))
    }

    /// An empty value also overrides an earlier file.
    fn merge(&mut self, over: Self) {
        for (key, value) in over.0 {
            let stays = self.1.contains(&key) && !over.1.contains(&key);
            let own = self.0.entry(key).or_default();
            if own.is_none() || (value.is_some() && !stays) {
                *own = value;
            }
        }
        self.1.extend(over.1);
    }

    fn clear_part(&mut self, key: &str, path: &[String]) {
        self.0.clear_part(key, path);
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// Parses labels or sysctls: a mapping, or a list of `KEY=VALUE`.
pub(super) fn pairs(node: &Node) -> Result<Map, Faults> {
    let pairs = optional_pairs(node)?.into_iter();
    let pairs = pairs.map(|(key, value)| (key, value.unwrap_or_default()));
    Ok(pairs.collect())
}

/// Parses the options of a driver, which must be a mapping.
pub(super) fn driver_options(node: &Node) -> Result<Map, Faults> {
    let mut all = Map::new();
    for entry in node.as_map("mapping")? {
        let value = string_or_number(&entry.value).map_err(|fault| fault.under(&entry.key))?;
        all.insert(entry.key.clone(), value);
    }
    Ok(all)
}

/// A feature that is set with a boolean or a mapping of options.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Feature {
    #[default]
    Unset,
    /// Overrides an earlier file.
    Off,
    On(Map),
}

impl Feature {
    /// `example` is a valid mapping, for the error message.
    pub(super) fn parse(node: &Node, example: &str) -> Result<Self, Faults> {
        match (&node.data, bool::read(node)) {
            (Data::Map(_), _) => driver_options(node).map(Self::On),
            (_, Ok(true)) => Ok(Self::On(Map::new())),
            (_, Ok(false)) => Ok(Self::Off),
            _ => Err(node.fault(format!(
                "must be true, false or a mapping such as {example}"
            ))),
        }
    }

    pub fn options(&self) -> Option<&Map> {
        match self {
            Self::On(options) => Some(options),
            Self::Unset | Self::Off => None,
        }
    }
}

impl Field for Feature {
    fn read(node: &Node) -> Result<Self, Faults> {
        Self::parse(node, "{option: value}")
    }

    fn merge(&mut self, over: Self) {
        match (self, over) {
            (_, Self::Unset) => {}
            (Self::On(options), Self::On(more)) => options.extend(more),
            (feature, over) => *feature = over,
        }
    }

    fn write(&self) -> Node {
        match self {
            Self::On(options) if !options.is_empty() => options.write(),
            short => short.options().is_some().write(),
        }
    }
}

/// One env file or label file.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ListFile {
    pub path: String,
    /// Whether the file may be missing.
    pub is_optional: bool,
    /// `raw`: each line is taken as it is.
    pub format: String,
}

sections! {
    LongListFile {
        path: String = "path";
        required: Option<bool> = "required";
        format: String = "format";
    }
}

impl Field for ListFile {
    fn read(node: &Node) -> Result<Self, Faults> {
        if !matches!(node.data, Data::Map(_)) {
            let path = String::read(node).map_err(|_| node.fault("must be a string or mapping"))?;
            return Ok(Self {
                path,
                ..Self::default()
            });
        }
        let long = LongListFile::read(node)?;
        if long.path.is_empty() {
            return Err(node.fault("path is required"));
        }
        if !matches!(long.format.as_str(), "" | "raw") {
            return Err(node.fault("format must be \"raw\" or omitted"));
        }
        Ok(Self {
            path: long.path,
            is_optional: long.required == Some(false),
            format: long.format,
        })
    }

    fn write(&self) -> Node {
        if !self.is_optional && self.format.is_empty() {
            return self.path.write();
        }
        let long = LongListFile {
            path: self.path.clone(),
            required: self.is_optional.then_some(false),
            format: self.format.clone(),
            ..LongListFile::default()
        };
        long.write()
    }
}

/// Parses one env file or label file, or a list of them.
pub(super) fn list_files(node: &Node) -> Result<Vec<ListFile>, Faults> {
    match &node.data {
        Data::List(_) => Vec::read(node),
        _ => Ok(vec![ListFile::read(node)?]),
    }
}

/// Parses `extra_hosts` into `HOST:IP` entries.
pub(super) fn hosts(node: &Node) -> Result<Vec<String>, Faults> {
    let mut hosts: Vec<(String, String)> = Vec::new();
    if let Data::Map(entries) = &node.data {
        for entry in entries {
            let ips = match &entry.value.data {
                Data::List(items) => items.as_slice(),
                _ => std::slice::from_ref(&entry.value),
            };
            for ip in ips {
                let ip = scalar(ip, "string or list").map_err(|f| f.under(&entry.key))?;
                hosts.push((entry.key.clone(), ip));
            }
        }
        // Docker sorts whole entries, so `a2` precedes `a`.
        hosts.sort_by_cached_key(|(host, ip)| format!("{host}:{ip}"));
    } else {
        for line in Vec::<String>::read(node)? {
            let pair = line.split_once('=').or_else(|| line.split_once(':'));
            let Some((host, ips)) = pair else { continue };
            hosts.extend(ips.split(',').map(|ip| (host.to_owned(), ip.to_owned())));
        }
    }
    let line = |(host, ip): &(String, String)| format!("{host}:{}", without_brackets(ip));
    Ok(hosts.iter().map(line).collect())
}

/// Whether an object is managed outside the stack. `external: {name: x}` is the legacy way to set its name.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct External {
    pub external: bool,
    pub name: String,
}

impl Field for External {
    fn read(node: &Node) -> Result<Self, Faults> {
        if !matches!(node.data, Data::Map(_)) {
            let external = bool::read(node).map_err(|_| node.fault("must be a boolean or mapping"));
            return Ok(Self {
                external: external?,
                name: String::new(),
            });
        }
        let name = node.get("name").map(String::read).transpose();
        let name = name.map_err(|fault| fault.under("name"))?;
        Ok(Self {
            external: true,
            name: name.unwrap_or_default(),
        })
    }

    fn write(&self) -> Node {
        self.external.write()
    }
}
