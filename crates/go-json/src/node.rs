//! The tree of a document, and Go's rules for matching its keys to struct fields.

use std::{borrow::Cow, fmt};

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};

/// The field names of a Go struct, for [`Document::canonical`](crate::Document::canonical).
#[derive(Debug, Clone, Copy)]
pub struct Schema {
    /// Fields whose values are copied unchanged.
    pub fields: &'static [&'static str],
    /// Fields that hold a struct or a list of structs.
    pub nested: &'static [(&'static str, Self)],
}

/// A JSON value whose objects keep every entry, in the order of the text.
#[derive(Debug, Clone, Default)]
pub(crate) enum Node {
    #[default]
    Null,
    Bool(bool),
    Number(Number),
    String(String),
    Array(Vec<Self>),
    Object(Vec<(String, Self)>),
}

/// Returns the value of each field in `names` that occurs in `entries`, in the order of first occurrence.
pub(crate) fn fields<'a>(
    entries: &'a [(String, Node)],
    names: &[&'static str],
) -> Vec<(&'static str, Cow<'a, Node>)> {
    let mut found: Vec<(&'static str, Cow<'a, Node>)> = Vec::new();
    for (key, value) in entries {
        let Some(name) = field_name(key, names) else {
            continue;
        };
        match found.iter_mut().find(|(known, _)| *known == name) {
            Some((_, earlier)) => overwrite(earlier, value),
            None => found.push((name, Cow::Borrowed(value))),
        }
    }
    found
}

fn field_name(key: &str, names: &[&'static str]) -> Option<&'static str> {
    if let Some(exact) = names.iter().find(|name| **name == key) {
        return Some(exact);
    }
    // Unicode folds exactly two other letters to ASCII ones: the Kelvin sign and the long s.
    let key = if key.is_ascii() {
        Cow::Borrowed(key)
    } else {
        Cow::Owned(key.replace('\u{212a}', "k").replace('\u{17f}', "s"))
    };
    let mut names = names.iter().copied();
    names.find(|name| name.eq_ignore_ascii_case(&key))
}

/// Go decodes a repeated field into its earlier value.
fn overwrite<'a>(earlier: &mut Cow<'a, Node>, later: &'a Node) {
    match (&**earlier, later) {
        (Node::Bool(_) | Node::Number(_) | Node::String(_), Node::Null) => {}
        (Node::Object(_), Node::Object(more)) => {
            if let Node::Object(entries) = earlier.to_mut() {
                entries.extend_from_slice(more);
            }
        }
        _ => *earlier = Cow::Borrowed(later),
    }
}

impl Node {
    pub(crate) fn to_value(&self) -> Value {
        match self {
            Self::Null => Value::Null,
            Self::Bool(value) => Value::Bool(*value),
            Self::Number(number) => Value::Number(number.clone()),
            Self::String(text) => Value::String(text.clone()),
            Self::Array(items) => items.iter().map(Self::to_value).collect(),
            Self::Object(entries) => entries
                .iter()
                .map(|(key, value)| (key.clone(), value.to_value()))
                .collect(),
        }
    }

    pub(crate) fn canonical(&self, schema: &Schema) -> Value {
        let entries = match self {
            Self::Array(items) => return items.iter().map(|item| item.canonical(schema)).collect(),
            Self::Object(entries) => entries,
            other => return other.to_value(),
        };
        let mut names = schema.fields.to_vec();
        names.extend(schema.nested.iter().map(|(name, _)| *name));
        let mut object: Map<String, Value> = entries
            .iter()
            .filter(|(key, _)| field_name(key, &names).is_none())
            .map(|(key, value)| (key.clone(), value.to_value()))
            .collect();
        for (name, value) in fields(entries, &names) {
            let value = match schema.nested.iter().find(|(nested, _)| *nested == name) {
                Some((_, schema)) => value.canonical(schema),
                None => value.to_value(),
            };
            object.insert(name.to_owned(), value);
        }
        Value::Object(object)
    }
}

impl From<Value> for Node {
    fn from(value: Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Bool(value),
            Value::Number(number) => Self::Number(number),
            Value::String(text) => Self::String(text),
            Value::Array(items) => Self::Array(items.into_iter().map(Self::from).collect()),
            Value::Object(entries) => {
                let entries = entries.into_iter();
                Self::Object(entries.map(|(key, value)| (key, value.into())).collect())
            }
        }
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Node, E> {
        Ok(Node::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Node, E> {
        Ok(Node::Number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Node, E> {
        Ok(Node::Number(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Node, E> {
        Ok(Number::from_f64(value).map_or(Node::Null, Node::Number))
    }

    fn visit_str<E>(self, text: &str) -> Result<Node, E> {
        Ok(Node::String(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element()? {
            items.push(item);
        }
        Ok(Node::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        let mut entries = Vec::new();
        while let Some(entry) = access.next_entry()? {
            entries.push(entry);
        }
        Ok(Node::Object(entries))
    }
}
