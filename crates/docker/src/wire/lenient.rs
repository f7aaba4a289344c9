//! A deserializer of parsed JSON with Go's leniency, whose errors name their field.
//!
//! An error collects its path while it is returned, so a good document pays nothing for it. Each method calls only the
//! visitor's methods that can succeed: every other one would be compiled for each of the API's types.

use std::{fmt, iter::Enumerate};

use serde::{
    de::{
        DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Unexpected, Visitor,
        value::StrDeserializer,
    },
    forward_to_deserialize_any,
};
use serde_json::{Map, Value};

/// A value that does not fit its type, and the path to it.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.1)]
pub(super) struct Wrong(Box<(String, serde_json::Error)>);

impl Wrong {
    fn below(mut self, step: fmt::Arguments<'_>) -> Self {
        self.0.0.insert_str(0, &step.to_string());
        self
    }

    /// The path of the document itself is a dot.
    pub(super) fn into_parts(self) -> (String, serde_json::Error) {
        let (path, source) = *self.0;
        let path = path.strip_prefix('.').unwrap_or(&path);
        (if path.is_empty() { "." } else { path }.to_owned(), source)
    }

    fn instead_of(expected: &str, value: &Value) -> Self {
        let found = match value {
            Value::Null => Unexpected::Unit,
            Value::Bool(value) => Unexpected::Bool(*value),
            Value::Number(_) => Unexpected::Other("number"),
            Value::String(text) => Unexpected::Str(text),
            Value::Array(_) => Unexpected::Seq,
            Value::Object(_) => Unexpected::Map,
        };
        Self::invalid_type(found, &expected)
    }
}

impl From<serde_json::Error> for Wrong {
    fn from(source: serde_json::Error) -> Self {
        Self(Box::new((String::new(), source)))
    }
}

impl Error for Wrong {
    fn custom<T: fmt::Display>(message: T) -> Self {
        serde_json::Error::custom(message).into()
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn serde::de::Expected) -> Self {
        serde_json::Error::invalid_type(found, expected).into()
    }
}

pub(super) struct Lenient(pub(super) Value);

impl<'de> Deserializer<'de> for Lenient {
    type Error = Wrong;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        match self.0 {
            Value::Null => visitor.visit_unit(),
            Value::Bool(value) => visitor.visit_bool(value),
            Value::Number(number) => Ok(number.deserialize_any(visitor)?),
            Value::String(text) => visitor.visit_string(text),
            Value::Array(_) => self.deserialize_seq(visitor),
            Value::Object(_) => self.deserialize_map(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        visitor.visit_map(Fields::new(self.0, Some(fields))?)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        visitor.visit_map(Fields::new(self.0, None)?)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        visitor.visit_seq(Items::new(self.0)?)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        match self.0 {
            Value::String(name) => visitor.visit_enum(StrDeserializer::new(&name)),
            other => Err(Wrong::instead_of("a name", &other)),
        }
    }

    /// In a map or a list, null is Go's empty string.
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        match self.0 {
            Value::Null => visitor.visit_str(""),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        self.deserialize_string(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char bytes byte_buf unit
        unit_struct tuple tuple_struct identifier ignored_any
    }
}

struct Items(Enumerate<std::vec::IntoIter<Value>>);

impl Items {
    fn new(value: Value) -> Result<Self, Wrong> {
        let items = match value {
            Value::Array(items) => items,
            Value::Null => Vec::new(),
            other => return Err(Wrong::instead_of("a sequence", &other)),
        };
        Ok(Self(items.into_iter().enumerate()))
    }
}

impl<'de> SeqAccess<'de> for Items {
    type Error = Wrong;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Self::Error> {
        let Some((index, item)) = self.0.next() else {
            return Ok(None);
        };
        match seed.deserialize(Lenient(item)) {
            Ok(read) => Ok(Some(read)),
            Err(wrong) => Err(wrong.below(format_args!("[{index}]"))),
        }
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.0.len())
    }
}

/// The entries of an object. For a struct, `known` has the names of its fields.
struct Fields {
    entries: serde_json::map::IntoIter,
    known: Option<&'static [&'static str]>,
    /// A bit for each field of `known` that came already: of `Name` and `name`, the first one counts.
    seen: u128,
    /// The current entry.
    key: String,
    value: Value,
}

impl Fields {
    fn new(value: Value, known: Option<&'static [&'static str]>) -> Result<Self, Wrong> {
        let fields = known.map_or(0, <[_]>::len);
        assert!(fields <= 128, "no type of Docker's has so many fields");
        let map = match value {
            Value::Object(map) => map,
            Value::Null => Map::new(),
            other => return Err(Wrong::instead_of("an object", &other)),
        };
        Ok(Self {
            entries: map.into_iter(),
            known,
            seen: 0,
            key: String::new(),
            value: Value::Null,
        })
    }

    /// Moves to the next entry that counts, and returns its key.
    fn advance(&mut self) -> Option<&str> {
        loop {
            (self.key, self.value) = self.entries.next()?;
            let Some(known) = self.known else {
                return Some(&self.key);
            };
            let mut fields = known.iter();
            if let Some(at) = fields.position(|name| name.eq_ignore_ascii_case(&self.key))
                && !self.value.is_null()
                && self.seen & 1 << at == 0
            {
                self.seen |= 1 << at;
                known[at].clone_into(&mut self.key);
                return Some(&self.key);
            }
        }
    }
}

impl<'de> MapAccess<'de> for Fields {
    type Error = Wrong;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Self::Error> {
        match self.advance() {
            Some(key) => seed.deserialize(StrDeserializer::new(key)).map(Some),
            None => Ok(None),
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(
        &mut self,
        seed: V,
    ) -> Result<V::Value, Self::Error> {
        let read = seed.deserialize(Lenient(self.value.take()));
        read.map_err(|wrong| wrong.below(format_args!(".{}", self.key)))
    }
}
