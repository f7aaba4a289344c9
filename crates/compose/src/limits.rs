//! Limits on the expanded size of a Compose file. They are far above real files, and are checked before anything is expanded.

use std::collections::BTreeMap;

use serde_saphyr::granit_parser::{Event, Parser};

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

#[derive(Debug, Clone, Copy, Default)]
struct Size {
    values: usize,
    bytes: usize,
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
        total.values += added.values;
        total.bytes += added.bytes;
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
