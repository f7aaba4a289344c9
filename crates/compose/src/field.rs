//! How the fields of a Compose file are parsed, merged and written.

use std::{collections::BTreeMap, str::FromStr};

use super::{
    fault::Faults,
    node::{Data, Entry, Node},
};
use crate::syntax::{Bytes, GoDuration};

/// A part of a Compose file.
pub(super) trait Field: Sized + Default + PartialEq {
    fn read(node: &Node) -> Result<Self, Faults>;

    /// Resets the value at `path`, or the whole field if the path is empty.
    fn clear(&mut self, path: &[String]) {
        match path.split_first() {
            Some((key, rest)) => self.clear_part(key, rest),
            None => *self = Self::default(),
        }
    }

    /// Resets the value at `path` below `key`. Only mappings implement this.
    fn clear_part(&mut self, _key: &str, _path: &[String]) {}

    /// Merges the value from a later file into this one. An empty value changes nothing.
    fn merge(&mut self, over: Self) {
        if over != Self::default() {
            *self = over;
        }
    }

    fn write(&self) -> Node;
}

/// Parses a value from its text.
pub(super) fn parse<T: FromStr>(node: &Node, expected: &str) -> Result<T, Faults>
where
    T::Err: std::fmt::Display,
{
    let text = node.as_text().ok_or_else(|| {
        let typed = node.printed().filter(|typed| !typed.is_empty());
        let hint = typed.map_or_else(String::new, |typed| format!(": write \"{typed}\""));
        node.fault(format!("must be a {expected}{hint}"))
    })?;
    text.parse()
        .map_err(|error| node.fault(format!("is not valid: {error}")))
}

impl Field for String {
    fn read(node: &Node) -> Result<Self, Faults> {
        parse(node, "string")
    }

    fn write(&self) -> Node {
        Node::text(self)
    }
}

impl Field for bool {
    fn read(node: &Node) -> Result<Self, Faults> {
        let no = || node.fault("must be a boolean");
        match &node.data {
            Data::Bool(value) => Ok(*value),
            Data::Text(text) => match text.to_lowercase().as_str() {
                "y" | "yes" | "true" | "on" => Ok(true),
                "n" | "no" | "false" | "off" => Ok(false),
                _ => Err(no()),
            },
            _ => Err(no()),
        }
    }

    fn write(&self) -> Node {
        Data::Bool(*self).into()
    }
}

impl Field for i64 {
    fn read(node: &Node) -> Result<Self, Faults> {
        let no = || node.fault("must be an integer");
        match &node.data {
            Data::Int(value) => Ok(*value),
            Data::Text(text) => text.trim().parse().map_err(|_| no()),
            _ => Err(no()),
        }
    }

    fn write(&self) -> Node {
        Data::Int(*self).into()
    }
}

impl Field for u64 {
    fn read(node: &Node) -> Result<Self, Faults> {
        let value = i64::read(node)?;
        Self::try_from(value).map_err(|_| node.fault("must not be negative"))
    }

    fn write(&self) -> Node {
        Data::Int(i64::try_from(*self).unwrap_or(i64::MAX)).into()
    }
}

impl Field for u32 {
    fn read(node: &Node) -> Result<Self, Faults> {
        let value = i64::read(node)?;
        Self::try_from(value).map_err(|_| node.fault("is out of range"))
    }

    fn write(&self) -> Node {
        Data::Int((*self).into()).into()
    }
}

impl Field for f32 {
    #[expect(
        clippy::cast_possible_truncation,
        reason = "a ratio is stored with 32 bits"
    )]
    fn read(node: &Node) -> Result<Self, Faults> {
        let no = || node.fault("must be a number");
        match &node.data {
            Data::Int(value) => Ok(value.to_string().parse().map_err(|_| no())?),
            Data::Float(value) => Ok(*value as Self),
            Data::Text(text) => text.parse().map_err(|_| no()),
            _ => Err(no()),
        }
    }

    fn write(&self) -> Node {
        // Goes through text, because widening to 64 bits would add digits.
        Data::Float(self.to_string().parse().unwrap_or_default()).into()
    }
}

impl Field for GoDuration {
    fn read(node: &Node) -> Result<Self, Faults> {
        let text = node.printed().unwrap_or_default();
        text.trim().parse().map_err(|_| {
            node.fault("Does not match format 'duration': a number with its unit, such as 1m30s")
        })
    }

    fn write(&self) -> Node {
        Node::text(self.to_string())
    }
}

impl Field for Bytes {
    fn read(node: &Node) -> Result<Self, Faults> {
        let text = node.printed().filter(|text| !text.is_empty());
        let text = text.ok_or_else(|| node.fault("must be a string"))?;
        text.parse()
            .map_err(|error| node.fault(format!("is not valid: {error}")))
    }

    fn write(&self) -> Node {
        Node::text(self.0.to_string())
    }
}

/// An optional field. `null` is the same as absent.
impl<T: Field> Field for Option<T> {
    fn read(node: &Node) -> Result<Self, Faults> {
        match node.data {
            Data::Null => Ok(None),
            _ => T::read(node).map(Some),
        }
    }

    fn merge(&mut self, over: Self) {
        match (self.as_mut(), over) {
            (Some(base), Some(over)) => base.merge(over),
            (None, over) => *self = over,
            (Some(_), None) => {}
        }
    }

    fn clear_part(&mut self, key: &str, path: &[String]) {
        if let Some(value) = self {
            value.clear_part(key, path);
        }
    }

    fn write(&self) -> Node {
        self.as_ref().map(T::write).unwrap_or_default()
    }
}

/// A number for which zero is meaningful: a later file always overrides it.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Count(pub u64);

impl Field for Count {
    fn read(node: &Node) -> Result<Self, Faults> {
        u64::read(node).map(Self)
    }

    fn merge(&mut self, over: Self) {
        *self = over;
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// Parses each item of a list with `read`, and collects the faults of all items.
pub(super) fn list_of<T: Default>(
    node: &Node,
    read: impl Fn(&Node) -> Result<T, Faults>,
) -> Result<Vec<T>, Faults> {
    let mut faults = Faults::default();
    let items = node.as_list()?.iter().enumerate();
    let items = items
        .map(|(index, item)| faults.take(read(item).map_err(|fault| fault.under(index))))
        .collect();
    faults.or(items)
}

impl<T: Field> Field for Vec<T> {
    fn read(node: &Node) -> Result<Self, Faults> {
        list_of(node, T::read)
    }

    fn merge(&mut self, over: Self) {
        self.extend(over);
    }

    fn write(&self) -> Node {
        Data::List(self.iter().map(T::write).collect()).into()
    }
}

/// A mapping with user-defined names. A later file replaces an entry instead of merging it; existing stacks rely on that for
/// networks, volumes, secrets and configs.
impl<T: Field> Field for BTreeMap<String, T> {
    fn read(node: &Node) -> Result<Self, Faults> {
        let mut all = Self::new();
        let mut faults = Faults::default();
        for entry in node.as_map("mapping")? {
            let allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
            if entry.key.is_empty() || !entry.key.chars().all(allowed) {
                faults.add(entry.fault(format!(
                    "is not a valid name; use letters, digits, '.', '_' and '-': {:?}",
                    entry.key
                )));
                continue;
            }
            let value = T::read(&entry.value).map_err(|fault| fault.under(&entry.key));
            all.insert(entry.key.clone(), faults.take(value));
        }
        faults.or(all)
    }

    fn merge(&mut self, over: Self) {
        self.extend(over);
    }

    fn clear_part(&mut self, key: &str, path: &[String]) {
        if path.is_empty() {
            self.remove(key);
        } else if let Some(value) = self.get_mut(key) {
            value.clear(path);
        }
    }

    fn write(&self) -> Node {
        Node::map(sorted(self.iter().map(|(key, value)| (key, value.write()))))
    }
}

/// Sorts the entries of a mapping in Docker's key order.
fn sorted<'a>(entries: impl Iterator<Item = (&'a String, Node)>) -> Vec<(String, Node)> {
    let mut entries: Vec<_> = entries.map(|(key, value)| (key.clone(), value)).collect();
    entries.sort_by(|(a, _), (b, _)| super::yaml::order(a, b));
    entries
}

/// The `x-…` keys. They are only kept for `config`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Extensions(pub(super) Vec<Entry>);

impl Extensions {
    pub(super) fn merge(&mut self, over: Self) {
        for entry in over.0 {
            self.0.retain(|old| old.key != entry.key);
            self.0.push(entry);
        }
    }

    /// Returns the entries with all keys sorted, as Docker shows them.
    pub(super) fn write(&self) -> Vec<(String, Node)> {
        sorted_deeply(&self.0)
    }
}

fn sorted_deeply(entries: &[Entry]) -> Vec<(String, Node)> {
    fn value(node: &Node) -> Node {
        match &node.data {
            Data::Map(entries) => Node::map(sorted_deeply(entries)),
            Data::List(items) => Data::List(items.iter().map(value).collect()).into(),
            data => data.clone().into(),
        }
    }
    sorted(
        entries
            .iter()
            .map(|entry| (&entry.key, value(&entry.value))),
    )
}

/// A field without effect. It is kept if it can be parsed, so that `config` shows it as Docker does.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Ignored<T>(pub T);

impl<T: Field> Field for Ignored<T> {
    fn read(node: &Node) -> Result<Self, Faults> {
        Ok(Self(T::read(node).unwrap_or_default()))
    }

    fn merge(&mut self, over: Self) {
        self.0.merge(over.0);
    }

    fn clear_part(&mut self, key: &str, path: &[String]) {
        self.0.clear_part(key, path);
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// Declares mappings with known keys. Fields are listed in the order in which `config` shows them.
///
/// A `nullable` mapping may be `null`, and one with `extensions` keeps its `x-` keys. Other keys are ignored here, because
/// `check.rs` has already reported them. `with FUNCTION` parses a field with that function instead of [`Field::read`], like
/// serde's `deserialize_with`.
macro_rules! sections {
    (@reader) => { $crate::field::Field::read };
    (@reader $reader:ident) => { $reader };
    ($(
        $(#[$meta:meta])*
        $name:ident $(: $($option:ident)+)? {
            $( $(#[$field_meta:meta])* $field:ident: $ty:ty = $key:literal $(with $reader:ident)?; )*
        }
    )+) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, Default, PartialEq)]
        pub struct $name {
            $( $(#[$field_meta])* pub $field: $ty, )*
            pub extensions: $crate::field::Extensions,
        }

        impl $crate::field::Field for $name {
            fn read(node: &Node) -> Result<Self, Faults> {
                let options: &[&str] = &[$($(stringify!($option)),+)?];
                let mut section = Self::default();
                let mut faults = Faults::default();
                let expected = if options.contains(&"nullable") {
                    if node.data == $crate::node::Data::Null {
                        return Ok(section);
                    }
                    "mapping or null"
                } else {
                    "mapping"
                };
                for entry in node.as_map(expected)? {
                    match entry.key.as_str() {
                        $( $key => {
                            let read = sections!(@reader $($reader)?);
                            let value: Result<$ty, Faults> = read(&entry.value);
                            section.$field = faults.take(value.map_err(|fault| fault.under($key)));
                        } )*
                        key if key.starts_with("x-") && options.contains(&"extensions") => {
                            section.extensions.0.push(entry.clone());
                        }
                        _ => {}
                    }
                }
                faults.or(section)
            }

            fn merge(&mut self, over: Self) {
                $( $crate::field::Field::merge(&mut self.$field, over.$field); )*
                self.extensions.merge(over.extensions);
            }

            fn clear_part(&mut self, key: &str, path: &[String]) {
                $( if key == $key {
                    $crate::field::Field::clear(&mut self.$field, path);
                } )*
            }

            fn write(&self) -> Node {
                let mut entries = Vec::new();
                $( if self.$field.ne(&<$ty>::default()) {
                    entries.push(($key.to_owned(), self.$field.write()));
                } )*
                entries.extend(self.extensions.write());
                Node::map(entries)
            }
        }
    )+};
}
pub(super) use sections;
