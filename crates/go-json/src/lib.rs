//! Reads JSON as Go's `encoding/json` does.
//!
//! API requests, image configurations, seccomp profiles and OCI specs are written for Go programs, so they rely on
//! rules that serde does not have. This crate applies those rules to any type that derives `Deserialize`:
//!
//! - A key matches a struct field in any case. An exact match is preferred. Map keys keep their case.
//! - `null` for a field is the same as an absent field. In a list or a map it is the zero value.
//! - An absent field without a serde default gets its zero value. An enum has none, so it stays required.
//! - If a field occurs twice, the last value wins and objects are merged.
//! - Invalid UTF-8 in a string becomes U+FFFD.
//!
//! The rules do not reach into `#[serde(flatten)]` and `#[serde(untagged)]`, which buffer their input.

mod node;
mod reader;
#[cfg(test)]
mod tests;

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::node::Node;
pub use crate::{node::Schema, reader::ReadError};

/// Reads a text that holds exactly one document.
pub fn from_slice<T: DeserializeOwned>(text: &[u8]) -> Result<T, ReadError> {
    Document::parse(text)?.read()
}

/// Reads a parsed value. A `Value` has lost the order of its keys, so prefer [`from_slice`] or [`Document`] for input.
pub fn from_value<T: DeserializeOwned>(value: Value) -> Result<T, ReadError> {
    Document::from(value).read()
}

/// A parsed document that keeps the order of its keys and their duplicates. The default is `null`.
#[derive(Debug, Clone, Default)]
pub struct Document(Node);

impl From<Value> for Document {
    fn from(value: Value) -> Self {
        Self(value.into())
    }
}

impl Document {
    pub fn parse(text: &[u8]) -> Result<Self, ReadError> {
        let text = String::from_utf8_lossy(text);
        let mut parser = serde_json::Deserializer::from_str(&text);
        let node = serde::Deserialize::deserialize(&mut parser).map_err(ReadError::Syntax)?;
        parser.end().map_err(|_| ReadError::Trailing)?;
        Ok(Self(node))
    }

    pub fn is_null(&self) -> bool {
        matches!(self.0, Node::Null)
    }

    /// Reads the document as a `T`.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T, ReadError> {
        reader::read(&self.0)
    }

    /// Returns the document with its keys as they were written.
    pub fn to_value(&self) -> Value {
        self.0.to_value()
    }

    /// Returns the document with each field of `schema` at most once, and spelled as in `schema`. Other keys are kept.
    /// Use this to edit a document without losing its unknown fields.
    pub fn canonical(&self, schema: &Schema) -> Value {
        self.0.canonical(schema)
    }
}
