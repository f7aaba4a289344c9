//! Limits on the expanded size of a Compose file. They are far above real files, and are checked before anything is expanded.

use std::collections::BTreeMap;

use serde_saphyr::granit_parser::{Event, Parser};

use super::node::{Data, Node};
use crate::error::LoadError;

/// Keys and values of one file, with aliases expanded.
pub(super) const MAX_VALUES: usize = 250_000;
/// Text of one file, with aliases expanded.
const MAX_TEXT_BYTES: usize = 64 << 20;
const MAX_DEPTH: usize = 64;
/// Levels of `${A:-${B}}`, of `include` and of `extends`.
pub(super) const MAX_NESTING: usize = 100;
/// Text that variables insert into one file.
pub(super) const MAX_INSERTED_BYTES: usize = 16 << 20;
/// Files read for one project; a file counts each time it is included or extended.
pub(super) const MAX_FILES: usize = 2000;

/// The whole project, after every alias, variable, `include`, `extends`, env file and port range
/// has been expanded. The limits of single files would allow their product.
const MAX_PROJECT: Size = Size {
    values: 1_000_000,
    bytes: 128 << 20,
};
/// A port has a mode, a protocol and two numbers.
const VALUES_PER_PORT: usize = 4;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Size {
    values: usize,
    bytes: usize,
}

impl Size {
    pub(super) fn of(node: &Node) -> Self {
        let mut size = Self {
            values: 1,
            bytes: node.as_text().map_or(0, str::len),
        };
        if let Data::List(items) = &node.data {
            for item in items {
                size.add(Self::of(item));
            }
        }
        for entry in node.entries() {
            size.add(Self {
                values: 1,
                bytes: entry.key.len(),
            });
            size.add(Self::of(&entry.value));
        }
        size
    }

    /// Also counts the ports that the file's ranges stand for, without creating them.
    pub(super) fn of_file(root: &Node) -> Self {
        let mut size = Self::of(root);
        let services = root.get("services").map(Node::entries).unwrap_or_default();
        let lists = services
            .iter()
            .filter_map(|service| service.value.get("ports")?.as_list().ok());
        for port in lists.flatten() {
            let text = port
                .get("published")
                .unwrap_or(port)
                .as_text()
                .unwrap_or_default();
            let ranges = text.split([':', '/']).filter_map(|part| {
                let (first, last) = part.split_once('-')?;
                last.trim()
                    .parse::<u16>()
                    .ok()?
                    .checked_sub(first.trim().parse().ok()?)
            });
            size.values += usize::from(ranges.max().unwrap_or(0)) * VALUES_PER_PORT;
        }
        size
    }

    /// Each line may have a name and a value.
    pub(super) fn of_env_file(text: &str) -> Self {
        Self {
            values: 2 * text.lines().count(),
            bytes: text.len(),
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.values += other.values;
        self.bytes += other.bytes;
    }

    /// Fails if this is too large for a project.
    pub(super) fn check(self) -> Result<(), LoadError> {
        if self.values <= MAX_PROJECT.values && self.bytes <= MAX_PROJECT.bytes {
            return Ok(());
        }
        Err(LoadError::message(format!(
            "the project has more than {} keys and values or {} MiB of text once its includes, extended services, env files and port ranges are expanded: split it into several projects",
            MAX_PROJECT.values,
            MAX_PROJECT.bytes >> 20
        )))
    }
}

/// Measures a YAML document without expanding its aliases. Returns the line at which it exceeds a limit, and the limit. Syntax errors
/// are left to the parser.
pub(super) fn exceeded(yaml: &str) -> Option<(usize, String)> {
    let mut total = Size::default();
    let mut anchors: BTreeMap<usize, Size> = BTreeMap::new();
    // For each open list or mapping: its anchor, and the total before it.
    let mut open: Vec<(usize, Size)> = Vec::new();
    for (event, span) in Parser::new_from_str(yaml).map_while(Result::ok) {
        let added = match event {
            Event::Scalar(text, _, anchor, _) => {
                let size = Size {
                    values: 1,
                    bytes: text.len(),
                };
                anchors.insert(anchor, size);
                size
            }
            Event::Alias(anchor) => anchors.get(&anchor).copied().unwrap_or_default(),
            Event::SequenceStart(_, anchor, _) | Event::MappingStart(_, anchor, _) => {
                open.push((anchor, total));
                Size {
                    values: 1,
                    bytes: 0,
                }
            }
            Event::SequenceEnd | Event::MappingEnd => {
                let (anchor, before) = open.pop()?;
                let (values, bytes) = (total.values - before.values, total.bytes - before.bytes);
                anchors.insert(anchor, Size { values, bytes });
                continue;
            }
            _ => continue,
        };
        total.add(added);
        let limit = if total.values > MAX_VALUES {
            format!("has more than {MAX_VALUES} keys and values once its aliases are expanded")
        } else if total.bytes > MAX_TEXT_BYTES {
            format!(
                "has more than {} MiB of text once its aliases are expanded",
                MAX_TEXT_BYTES >> 20
            )
        } else if open.len() > MAX_DEPTH {
            format!("is nested more than {MAX_DEPTH} levels deep")
        } else {
            continue;
        };
        return Some((span.start.line(), format!("the file {limit}")));
    }
    None
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use super::{super::Node, *};

    #[test]
    fn a_few_anchors_may_be_used_thousands_of_times() {
        let mut yaml = "a: &a {k: v}\nb: &b text\nlist:\n".to_owned();
        yaml.push_str(&"- {<<: *a, b: *b}\n".repeat(2000));
        assert_eq!(exceeded(&yaml), None);
        let root = Node::parse(&yaml).unwrap();
        assert_eq!(root.get("list").unwrap().as_list().unwrap().len(), 2000);
    }

    #[test]
    fn bombs_are_refused_at_the_line_that_exceeds_the_limit() {
        let bomb = |seed: &str| {
            let mut yaml = format!("a0: &a0 {seed}\n");
            for n in 1..100 {
                writeln!(yaml, "a{n}: &a{n} [*a{0}, *a{0}]", n - 1).unwrap();
            }
            exceeded(&yaml).unwrap()
        };
        let (line, why) = bomb("x");
        assert!(
            line == 17 && why.contains("250000 keys and values"),
            "{line}: {why}"
        );
        assert!(bomb(&"x".repeat(10_000)).1.contains("64 MiB of text"));
        let deep = format!("{}{}", "[".repeat(65), "]".repeat(65));
        assert!(exceeded(&deep).unwrap().1.contains("64 levels"));
    }
}
