//! A YAML tree with line numbers.

use std::{fmt, ops::Range};

use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, SeqAccess, Visitor},
};
use serde_saphyr::{Location, Spanned, Tagged};

use super::{fault::Faults, limits::MAX_VALUES};

/// A value of a file.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Node {
    /// The line number, starting at 1, or 0 if the value is not from a file.
    pub line: usize,
    pub data: Data,
    /// The source text of a number, such as `1.10` or `0022`.
    typed: Option<String>,
    /// The byte range of the value in its file.
    span: Range<usize>,
    /// The YAML tag, such as `!reset`.
    pub tag: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub enum Data {
    #[default]
    Null,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(String),
    List(Vec<Node>),
    Map(Vec<Entry>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    pub line: usize,
    pub key: String,
    pub value: Node,
}

impl Node {
    /// Reads the first document of a file.
    pub fn parse(yaml: &str) -> Result<Self, serde_saphyr::Error> {
        // `yes` is a string and `0440` a number, as in Docker.
        let mut options =
            serde_saphyr::options! { strict_booleans: true, legacy_octal_numbers: true };
        // Only the expanded size is limited, however few anchors it comes from.
        options.budget = serde_saphyr::budget! {
            enforce_alias_anchor_ratio: false,
            max_nodes: MAX_VALUES,
            max_aliases: MAX_VALUES,
            max_anchors: MAX_VALUES,
            max_merge_keys: MAX_VALUES,
        };
        let mut root: Self = serde_saphyr::from_str_with_options(first_document(yaml).0, options)?;
        root.keep_source_text(yaml);
        Ok(root)
    }

    fn keep_source_text(&mut self, yaml: &str) {
        match &mut self.data {
            Data::Int(_) | Data::Float(_) => {
                let typed = yaml.get(self.span.clone()).unwrap_or_default().trim();
                let is_number = typed
                    .starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c))
                    && typed
                        .chars()
                        .all(|c| c.is_ascii_alphanumeric() || "+-._".contains(c));
                self.typed = is_number.then(|| typed.to_owned());
            }
            Data::List(items) => items
                .iter_mut()
                .for_each(|item| item.keep_source_text(yaml)),
            Data::Map(entries) => {
                for entry in entries {
                    entry.value.keep_source_text(yaml);
                }
            }
            _ => {}
        }
    }

    pub fn text(text: impl Into<String>) -> Self {
        Data::Text(text.into()).into()
    }

    pub fn map(entries: impl IntoIterator<Item = (String, Self)>) -> Self {
        let entry = |(key, value)| Entry {
            line: 0,
            key,
            value,
        };
        Data::Map(entries.into_iter().map(entry).collect()).into()
    }

    /// The value under `key`, when this is a mapping that has one.
    pub fn get(&self, key: &str) -> Option<&Self> {
        self.entries()
            .iter()
            .find(|entry| entry.key == key)
            .map(|entry| &entry.value)
    }

    /// The entries of a mapping; empty for any other value.
    pub fn entries(&self) -> &[Entry] {
        match &self.data {
            Data::Map(entries) => entries,
            _ => &[],
        }
    }

    pub(crate) fn fault(&self, message: impl Into<String>) -> Faults {
        Faults::new(self.line, message)
    }

    /// Removes the value at `path`. Returns whether there was one.
    pub fn remove_at(&mut self, path: &[String]) -> bool {
        let Some((first, rest)) = path.split_first() else {
            return false;
        };
        match &mut self.data {
            Data::Map(entries) => {
                let Some(at) = entries.iter().position(|entry| entry.key == *first) else {
                    return false;
                };
                if rest.is_empty() {
                    entries.remove(at);
                    return true;
                }
                entries[at].value.remove_at(rest)
            }
            Data::List(items) => {
                let at = first.parse().unwrap_or(usize::MAX);
                if rest.is_empty() && at < items.len() {
                    items.remove(at);
                    return true;
                }
                items.get_mut(at).is_some_and(|item| item.remove_at(rest))
            }
            _ => false,
        }
    }

    pub(crate) fn as_map(&self, expected: &str) -> Result<&[Entry], Faults> {
        match &self.data {
            Data::Map(entries) => Ok(entries),
            _ => Err(self.fault(format!("must be a {expected}"))),
        }
    }

    pub(crate) fn as_list(&self) -> Result<&[Self], Faults> {
        match &self.data {
            Data::List(items) => Ok(items),
            _ => Err(self.fault("must be a list")),
        }
    }

    pub fn as_text(&self) -> Option<&str> {
        match &self.data {
            Data::Text(text) => Some(text),
            _ => None,
        }
    }

    /// A scalar as text, numbers as they were typed; `None` for lists and mappings.
    pub fn printed(&self) -> Option<String> {
        match &self.data {
            Data::Int(_) | Data::Float(_) if self.typed.is_some() => self.typed.clone(),
            Data::Int(number) => Some(number.to_string()),
            Data::Float(number) => Some(float(*number)),
            Data::Bool(value) => Some(value.to_string()),
            Data::Null => Some(String::new()),
            _ => self.as_text().map(str::to_owned),
        }
    }
}

impl From<Data> for Node {
    fn from(data: Data) -> Self {
        Self {
            data,
            ..Self::default()
        }
    }
}

impl Entry {
    /// Returns a fault at the line of this entry's key.
    pub(crate) fn fault(&self, message: impl Into<String>) -> Faults {
        Faults::new(self.line, message)
    }
}

/// Returns the first YAML document, and the line of the second one if that has more than whitespace and comments.
pub fn first_document(yaml: &str) -> (&str, Option<usize>) {
    let is_mark = |line: &str, mark: &str| {
        line.strip_prefix(mark)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\t']))
    };
    let has_content = |line: &str| {
        let line = line.trim();
        !line.is_empty() && !line.starts_with('#') && !line.starts_with('%') && line != "---"
    };
    let (mut at, mut begun) = (0, false);
    for (n, line) in yaml.split('\n').enumerate() {
        if is_mark(line, "...") || (begun && is_mark(line, "---")) {
            // Text after the `---` marker belongs to the next document.
            let mut more = yaml[at + 3..].split('\n').enumerate();
            let next = more.find(|(_, line)| has_content(line) && !is_mark(line, "..."));
            return (&yaml[..at], next.map(|(after, _)| n + after + 1));
        }
        begun |= has_content(line);
        at += line.len() + 1;
    }
    (yaml, None)
}

/// Formats a number as Docker's YAML library does.
pub fn float(value: f64) -> String {
    crate::syntax::go_float(value, 6)
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let spanned = Spanned::<Tagged<Data>>::deserialize(deserializer)?;
        let span = spanned.defined.span();
        let place = |at: Option<u64>| at.and_then(|at| usize::try_from(at).ok());
        let start = place(span.byte_offset()).unwrap_or_default();
        let length = place(span.byte_len()).unwrap_or_default();
        Ok(Self {
            line: line(&spanned.referenced),
            data: spanned.value.0,
            tag: spanned.value.1,
            typed: None,
            span: start..start.saturating_add(length),
        })
    }
}

impl<'de> Deserialize<'de> for Data {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(DataVisitor)
    }
}

fn line(location: &Location) -> usize {
    usize::try_from(location.line()).unwrap_or(usize::MAX)
}

struct DataVisitor;

impl<'de> Visitor<'de> for DataVisitor {
    type Value = Data;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Data, E> {
        Ok(Data::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Data, E> {
        Ok(Data::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Data, E> {
        Ok(Data::Int(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Data, E> {
        // Too large for any field. The text is enough for the error message.
        Ok(i64::try_from(value).map_or_else(|_| Data::Text(value.to_string()), Data::Int))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Data, E> {
        Ok(Data::Float(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Data, E> {
        Ok(Data::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Data, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Data::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Data, A::Error> {
        let mut map = Vec::new();
        while let Some((key, value)) = entries.next_entry::<Spanned<String>, Node>()? {
            map.push(Entry {
                line: line(&key.referenced),
                key: key.value,
                value,
            });
        }
        Ok(Data::Map(map))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_keep_their_kind_and_their_line() {
        let node = Node::parse(
            "a: yes\nb: 0440\nc: 1.10\nd: ~\ne: 'no'\nbase: &x {k: 1}\nf:\n  <<: *x\n  g: [true, \"1\"]\n80: {}\n",
        )
        .unwrap();
        let data = |key: &str| node.get(key).unwrap().data.clone();
        assert_eq!(data("a"), Data::Text("yes".into()));
        assert_eq!(data("b"), Data::Int(0o440));
        assert_eq!(data("c"), Data::Float(1.1));
        assert_eq!(data("d"), Data::Null);
        assert_eq!(data("e"), Data::Text("no".into()));
        assert_eq!(data("80"), Data::Map(Vec::new()));
        let f = node.get("f").unwrap();
        assert_eq!(f.get("k").unwrap().data, Data::Int(1));
        let g = f.get("g").unwrap().as_list().unwrap();
        assert_eq!(g[0].data, Data::Bool(true));
        assert_eq!((g[1].line, g[1].as_text()), (9, Some("1")));
        assert!(Node::parse("a: 1\na: 2\n").is_err());
    }

    #[test]
    fn numbers_are_also_kept_as_typed() {
        let node = Node::parse(
            "a: 1.10 # c\nb: [0022, 1e3,0x1F , -5]\nc: &x 1_000\nd: *x\ne: !!int 7\nf: 123456789012345678901234567890\n\"ü\": 2.0\n",
        )
        .unwrap();
        let printed = |key: &str| node.get(key).unwrap().printed().unwrap();
        assert_eq!(printed("a"), "1.10");
        let list = node.get("b").unwrap().as_list().unwrap();
        let list: Vec<String> = list.iter().filter_map(Node::printed).collect();
        assert_eq!(list, ["0022", "1e3", "0x1F", "-5"]);
        assert_eq!(
            (printed("c"), printed("d")),
            ("1_000".into(), "1_000".into())
        );
        assert_eq!(printed("e"), "7");
        assert_eq!(printed("f"), "123456789012345678901234567890");
        assert_eq!(printed("ü"), "2.0");
    }

    #[test]
    fn the_first_document_counts() {
        for (yaml, first, more) in [
            ("a: 1\n", "a: 1\n", None),
            (
                "# c\n%YAML 1.2\n---\na: 1\n---\nb: 2\n",
                "# c\n%YAML 1.2\n---\na: 1\n",
                Some(6),
            ),
            ("a: 1\n---\n# only a comment\n", "a: 1\n", None),
            ("a: 1\n...\n", "a: 1\n", None),
            ("a: ---\nb: |\n  ---\n", "a: ---\nb: |\n  ---\n", None),
            ("--- {a: 1}\n--- {a: 2}\n", "--- {a: 1}\n", Some(2)),
        ] {
            assert_eq!(first_document(yaml), (first, more), "{yaml}");
        }
        let node = Node::parse("a: 1\n---\n: [ broken\n").unwrap();
        assert_eq!(node.get("a").unwrap().printed().as_deref(), Some("1"));
    }

    #[test]
    fn floats_print_as_in_go() {
        for (value, text) in [
            (1.1, "1.1"),
            (1e6, "1e+06"),
            (1_234_567.5, "1.2345675e+06"),
            (123_456.0, "123456"),
            (1e21, "1e+21"),
            (0.00001, "1e-05"),
            (0.0001, "0.0001"),
        ] {
            assert_eq!(float(value), text);
        }
    }
}
