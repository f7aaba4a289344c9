//! The serde deserializer.
//!
//! An error collects its path while it is returned, so a valid document pays nothing for it. Each method calls only the
//! visitor's methods that can succeed: every other one would be compiled for each of the API's types.

use std::{borrow::Cow, fmt, iter::Enumerate};

use serde::{
    de::{
        DeserializeOwned, DeserializeSeed, Deserializer, Error, Expected, MapAccess, SeqAccess,
        Unexpected, Visitor, value::StrDeserializer,
    },
    forward_to_deserialize_any,
};

use crate::node::{self, Node};

/// Why a document could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("invalid JSON: {0}")]
    Syntax(serde_json::Error),
    #[error("unexpected content after JSON")]
    Trailing,
    /// `path` is like `Mounts[1].ReadOnly`, or a dot for the document itself.
    #[error("invalid JSON: {path}: {reason}")]
    Field {
        path: String,
        reason: serde_json::Error,
    },
}

/// Serde does not tell which fields of a struct lack a default until one is missing. So each such field is noted, and
/// the document is read again with `null` for it. The number of passes is bounded by the type, not by the input.
pub(crate) fn read<T: DeserializeOwned>(node: &Node) -> Result<T, ReadError> {
    let mut required = Vec::new();
    loop {
        let reader = Reader {
            node,
            required: &required,
        };
        match T::deserialize(reader) {
            Ok(value) => return Ok(value),
            Err(mismatch) => mismatch.retry_with(&mut required)?,
        }
    }
}

/// A struct field that has no serde default. The struct is identified by its name and its field names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Required {
    owner: Struct,
    field: &'static str,
}

type Struct = (&'static str, &'static [&'static str]);

/// A value that does not fit its type.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.reason)]
struct Mismatch(Box<Details>);

#[derive(Debug)]
struct Details {
    path: String,
    reason: serde_json::Error,
    missing: Option<&'static str>,
    /// The innermost struct around the value.
    owner: Option<Struct>,
}

impl Mismatch {
    fn below(mut self, step: fmt::Arguments<'_>) -> Self {
        self.0.path.insert_str(0, &step.to_string());
        self
    }

    fn inside(mut self, owner: Struct) -> Self {
        self.0.owner.get_or_insert(owner);
        self
    }

    /// Adds the missing field to `required`, or returns the final error.
    fn retry_with(self, required: &mut Vec<Required>) -> Result<(), ReadError> {
        let details = *self.0;
        if let (Some(owner), Some(field)) = (details.owner, details.missing)
            && owner.1.contains(&field)
            && !required.contains(&Required { owner, field })
        {
            required.push(Required { owner, field });
            return Ok(());
        }
        let path = details.path.strip_prefix('.').unwrap_or(&details.path);
        Err(ReadError::Field {
            path: if path.is_empty() { "." } else { path }.to_owned(),
            reason: details.reason,
        })
    }

    fn instead_of(expected: &str, node: &Node) -> Self {
        let found = match node {
            Node::Null => return Self::custom("a value is required"),
            Node::Bool(value) => Unexpected::Bool(*value),
            Node::Number(_) => Unexpected::Other("number"),
            Node::String(text) => Unexpected::Str(text),
            Node::Array(_) => Unexpected::Seq,
            Node::Object(_) => Unexpected::Map,
        };
        Self::invalid_type(found, &expected)
    }
}

impl From<serde_json::Error> for Mismatch {
    fn from(reason: serde_json::Error) -> Self {
        Self(Box::new(Details {
            path: String::new(),
            reason,
            missing: None,
            owner: None,
        }))
    }
}

impl Error for Mismatch {
    fn custom<T: fmt::Display>(message: T) -> Self {
        serde_json::Error::custom(message).into()
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        serde_json::Error::invalid_type(found, expected).into()
    }

    fn missing_field(field: &'static str) -> Self {
        let mut mismatch = Self::from(serde_json::Error::missing_field(field));
        mismatch.0.missing = Some(field);
        mismatch
    }
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    node: &'a Node,
    required: &'a [Required],
}

impl<'a> Reader<'a> {
    fn object(self) -> Result<&'a [(String, Node)], Mismatch> {
        match self.node {
            Node::Object(entries) => Ok(entries),
            Node::Null => Ok(&[]),
            other => Err(Mismatch::instead_of("an object", other)),
        }
    }

    fn map_entries(self) -> Result<Entries<'a>, Mismatch> {
        let entries = self.object()?.iter();
        let entries = entries.map(|(key, value)| (key.as_str(), Cow::Borrowed(value)));
        Ok(Entries::new(entries.collect(), self.required))
    }

    fn struct_entries(self, owner: Struct) -> Result<Entries<'a>, Mismatch> {
        let mut fields = node::fields(self.object()?, owner.1);
        fields.retain(|(_, value)| !matches!(**value, Node::Null));
        for required in self.required {
            if required.owner == owner && fields.iter().all(|(name, _)| *name != required.field) {
                fields.push((required.field, Cow::Owned(Node::Null)));
            }
        }
        Ok(Entries::new(fields, self.required))
    }

    fn items(self) -> Result<Items<'a>, Mismatch> {
        let items: &[Node] = match self.node {
            Node::Array(items) => items,
            Node::Null => &[],
            other => return Err(Mismatch::instead_of("a sequence", other)),
        };
        Ok(Items {
            items: items.iter().enumerate(),
            required: self.required,
        })
    }
}

/// Methods that visit a zero value in place of `null`.
macro_rules! null_is {
    ($visit:ident($zero:expr): $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
            match self.node {
                Node::Null => visitor.$visit($zero),
                _ => self.deserialize_any(visitor),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for Reader<'_> {
    type Error = Mismatch;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.node {
            Node::Null => visitor.visit_unit(),
            Node::Bool(value) => visitor.visit_bool(*value),
            Node::Number(number) => Ok(number.deserialize_any(visitor)?),
            Node::String(text) => visitor.visit_str(text),
            Node::Array(_) => self.deserialize_seq(visitor),
            Node::Object(_) => self.deserialize_map(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.node {
            Node::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        match visitor.visit_map(self.struct_entries((name, fields))?) {
            Ok(value) => Ok(value),
            Err(mismatch) => Err(mismatch.inside((name, fields))),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        visitor.visit_map(self.map_entries()?)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        visitor.visit_seq(self.items()?)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        match self.node {
            Node::String(name) => visitor.visit_enum(StrDeserializer::new(name)),
            other => Err(Mismatch::instead_of("a name", other)),
        }
    }

    null_is!(visit_str(""): deserialize_str deserialize_string);
    null_is!(visit_bool(false): deserialize_bool);
    null_is!(visit_u64(0): deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);
    null_is!(visit_u64(0): deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64);
    null_is!(visit_u64(0): deserialize_f32 deserialize_f64);

    forward_to_deserialize_any! {
        i128 u128 char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }
}

struct Items<'a> {
    items: Enumerate<std::slice::Iter<'a, Node>>,
    required: &'a [Required],
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Mismatch;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Mismatch> {
        let Some((index, node)) = self.items.next() else {
            return Ok(None);
        };
        let required = self.required;
        match seed.deserialize(Reader { node, required }) {
            Ok(value) => Ok(Some(value)),
            Err(mismatch) => Err(mismatch.below(format_args!("[{index}]"))),
        }
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.items.len())
    }
}

type Entry<'a> = (&'a str, Cow<'a, Node>);

/// The entries of a map, or the fields of a struct.
struct Entries<'a> {
    rest: std::vec::IntoIter<Entry<'a>>,
    current: Entry<'a>,
    required: &'a [Required],
}

impl<'a> Entries<'a> {
    fn new(entries: Vec<Entry<'a>>, required: &'a [Required]) -> Self {
        Self {
            rest: entries.into_iter(),
            current: ("", Cow::Owned(Node::Null)),
            required,
        }
    }

    fn advance(&mut self) -> Option<&'a str> {
        self.current = self.rest.next()?;
        Some(self.current.0)
    }
}

impl<'de> MapAccess<'de> for Entries<'_> {
    type Error = Mismatch;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Mismatch> {
        match self.advance() {
            Some(key) => seed.deserialize(StrDeserializer::new(key)).map(Some),
            None => Ok(None),
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Mismatch> {
        let (key, node) = &self.current;
        let required = self.required;
        match seed.deserialize(Reader { node, required }) {
            Ok(value) => Ok(value),
            Err(mismatch) => Err(mismatch.below(format_args!(".{key}"))),
        }
    }
}
