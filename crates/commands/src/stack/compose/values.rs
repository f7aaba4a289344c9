//! Fields that may be written in more than one way.

use std::collections::BTreeMap;

use super::{
    fault::Faults,
    field::{Field, sections, sorted},
    node::{Data, Node},
};
use crate::opts::{Bytes, ShellWords};

/// A string or a list of strings.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Texts(pub(crate) Vec<String>);

/// A command. A string is split into words as a shell does.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Words(pub(crate) Vec<String>);

/// A health check command. A string is run by a shell.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Test(pub(crate) Vec<String>);

fn string_or_list(node: &Node) -> Result<Option<Vec<String>>, Faults> {
    match &node.data {
        Data::List(_) => Vec::read(node).map(Some),
        _ if node.as_text().is_some() => Ok(None),
        _ => Err(node.fault("must be a string or list")),
    }
}

impl Field for Texts {
    fn read(node: &Node) -> Result<Self, Faults> {
        let list = string_or_list(node)?;
        Ok(Self(list.unwrap_or_else(|| {
            node.as_text().map(str::to_owned).into_iter().collect()
        })))
    }

    fn merge(&mut self, over: Self) {
        self.0.merge(over.0);
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

impl Field for Words {
    fn read(node: &Node) -> Result<Self, Faults> {
        let Some(words) = string_or_list(node)? else {
            return super::field::parse::<ShellWords>(node, "string or list")
                .map(|words| Self(words.0));
        };
        Ok(Self(words))
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

impl Field for Test {
    fn read(node: &Node) -> Result<Self, Faults> {
        let shell = || {
            let command = node.as_text().unwrap_or_default();
            vec!["CMD-SHELL".to_owned(), command.to_owned()]
        };
        Ok(Self(string_or_list(node)?.unwrap_or_else(shell)))
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// Any scalar: numbers as they were typed.
fn scalar(node: &Node, expected: &str) -> Result<String, Faults> {
    node.printed()
        .ok_or_else(|| node.fault(format!("must be a {expected}")))
}

/// `KEY: VALUE` pairs, or a list of `KEY=VALUE`; `None` for a key alone.
fn pairs(node: &Node) -> Result<BTreeMap<String, Option<String>>, Faults> {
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
pub(crate) struct Variables(
    pub(crate) BTreeMap<String, Option<String>>,
    /// The names set by `environment`, which take precedence over any `env_file`.
    std::collections::BTreeSet<String>,
);

impl Field for Variables {
    fn read(node: &Node) -> Result<Self, Faults> {
        let all = pairs(node)?;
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
        super::field::clear_entry(&mut self.0, key, path);
    }

    fn write(&self) -> Node {
        sorted(self.0.iter().map(|(key, value)| (key, value.write())))
    }
}

/// Labels and sysctls.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Pairs(pub(crate) BTreeMap<String, String>);

/// Options of drivers: always a mapping.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Options(pub(crate) BTreeMap<String, String>);

impl Field for Pairs {
    fn read(node: &Node) -> Result<Self, Faults> {
        let pairs = pairs(node)?.into_iter();
        Ok(Self(
            pairs
                .map(|(key, value)| (key, value.unwrap_or_default()))
                .collect(),
        ))
    }

    fn merge(&mut self, over: Self) {
        self.0.extend(over.0);
    }

    fn clear_part(&mut self, key: &str, path: &[String]) {
        super::field::clear_entry(&mut self.0, key, path);
    }

    fn write(&self) -> Node {
        sorted(self.0.iter().map(|(key, value)| (key, value.write())))
    }
}

impl Field for Options {
    fn read(node: &Node) -> Result<Self, Faults> {
        let entries = node.as_map("mapping")?.iter();
        entries
            .map(|entry| {
                let value = scalar(&entry.value, "string or number")
                    .map_err(|fault| fault.under(&entry.key))?;
                Ok((entry.key.clone(), value))
            })
            .collect::<Result<_, _>>()
            .map(Self)
    }

    fn merge(&mut self, over: Self) {
        self.0.extend(over.0);
    }

    fn clear_part(&mut self, key: &str, path: &[String]) {
        super::field::clear_entry(&mut self.0, key, path);
    }

    fn write(&self) -> Node {
        Pairs(self.0.clone()).write()
    }
}

/// A string or a number.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Loose(pub(crate) String);

impl Field for Loose {
    fn read(node: &Node) -> Result<Self, Faults> {
        scalar(node, "string or number").map(Self)
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// A number of bytes, or a string with a unit. It is written as a number.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Size(pub(crate) i64);

impl Field for Size {
    fn read(node: &Node) -> Result<Self, Faults> {
        Bytes::read(node).map(|Bytes(size)| Self(size))
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// Names, as a list or as the keys of a mapping.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Names(pub(crate) Vec<String>);

impl Field for Names {
    fn read(node: &Node) -> Result<Self, Faults> {
        Ok(Self(match &node.data {
            Data::Map(entries) => entries.iter().map(|entry| entry.key.clone()).collect(),
            _ => Vec::read(node)?,
        }))
    }

    fn merge(&mut self, over: Self) {
        self.0.merge(over.0);
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// Files of variables or labels, each a path or a mapping that has one.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ListFiles(pub(crate) Vec<ListFile>);

/// One env file or label file.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ListFile {
    pub(crate) path: String,
    /// Whether the file may be missing.
    pub(crate) is_optional: bool,
    /// `raw`: each line is taken as it is.
    pub(crate) format: String,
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
            return Err(node.fault("format must be raw, or absent"));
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

impl Field for ListFiles {
    fn read(node: &Node) -> Result<Self, Faults> {
        match &node.data {
            Data::List(_) => Vec::read(node).map(Self),
            _ => Ok(Self(vec![ListFile::read(node)?])),
        }
    }

    fn merge(&mut self, over: Self) {
        self.0.merge(over.0);
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// Lines `HOST:IP`.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Hosts(pub(crate) Vec<String>);

impl Field for Hosts {
    fn read(node: &Node) -> Result<Self, Faults> {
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
                hosts.extend(pair.map(|(host, ip)| (host.to_owned(), ip.to_owned())));
            }
        }
        let bare = |ip: &str| {
            let inner = ip.strip_prefix('[').and_then(|ip| ip.strip_suffix(']'));
            inner.unwrap_or(ip).to_owned()
        };
        let lines = hosts
            .iter()
            .map(|(host, ip)| format!("{host}:{}", bare(ip)));
        Ok(Self(lines.collect()))
    }

    fn merge(&mut self, over: Self) {
        self.0.merge(over.0);
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// Whether an object is managed outside the stack. `external: {name: x}` is the legacy way to set its name.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct External {
    pub(crate) external: bool,
    pub(crate) name: String,
}

impl Field for External {
    fn read(node: &Node) -> Result<Self, Faults> {
        let Data::Map(entries) = &node.data else {
            let external = bool::read(node).map_err(|_| node.fault("must be a boolean or mapping"));
            return Ok(Self {
                external: external?,
                name: String::new(),
            });
        };
        let name = entries.iter().find(|entry| entry.key == "name");
        let name = name.map(|name| String::read(&name.value).map_err(|fault| fault.under("name")));
        Ok(Self {
            external: true,
            name: name.transpose()?.unwrap_or_default(),
        })
    }

    fn write(&self) -> Node {
        self.external.write()
    }
}
