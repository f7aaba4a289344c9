//! Reads and writes the API's JSON as Go's `encoding/json` does. The rules for reading are in `shoal_go_json`.

use bytes::Bytes;
use serde::{
    Serialize,
    de::{DeserializeOwned, Deserializer, SeqAccess, Visitor},
};
use serde_json::Value;
pub use shoal_go_json::{Document, ReadError, from_value};

/// Deserializes a body that contains at most one JSON document.
pub fn from_slice<T: DeserializeOwned>(body: &[u8]) -> Result<T, ReadError> {
    document(body)?.read()
}

/// Parses a body. An empty one is `null`.
pub fn document(body: &[u8]) -> Result<Document, ReadError> {
    if body.trim_ascii().is_empty() {
        return Ok(Document::default());
    }
    Document::parse(body)
}

/// Parses a body, and preserves its nulls and keys as they were sent.
pub fn parse(body: &[u8]) -> Result<Value, ReadError> {
    Ok(document(body)?.to_value())
}

/// Reads a command's arguments. Older clients send a single argument as a string.
pub(super) fn words<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<String>>, D::Error> {
    struct Words;

    impl<'de> Visitor<'de> for Words {
        type Value = Option<Vec<String>>;

        fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            formatter.write_str("a list of words")
        }

        fn visit_unit<E>(self) -> Result<Self::Value, E> {
            Ok(None)
        }

        fn visit_str<E>(self, word: &str) -> Result<Self::Value, E> {
            Ok(Some(vec![word.to_owned()]))
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
            let mut words = Vec::new();
            while let Some(word) = items.next_element()? {
                words.push(word);
            }
            Ok(Some(words))
        }
    }

    deserializer.deserialize_any(Words)
}

/// Writes a document as Docker does: no HTML escapes, and a line feed at the end.
pub fn to_bytes<T: Serialize + ?Sized>(value: &T) -> Bytes {
    let mut out = serde_json::to_vec(value)
        .expect("wire types have string keys, and writing to memory cannot fail");
    out.push(b'\n');
    out.into()
}

/// Converts a wire type to JSON. Unlike `serde_json::to_value`, this keeps the shortest form of an `f32`.
pub fn to_value<T: Serialize + ?Sized>(value: &T) -> Value {
    serde_json::from_slice(&to_bytes(value)).expect("serde_json writes valid JSON")
}

/// Writes an empty value as `null`, like a Go slice that was never assigned.
pub(super) fn null_if_empty<T: Serialize + Default + PartialEq, S: serde::Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let value = (*value != T::default()).then_some(value);
    value.serialize(serializer)
}

/// Writes a float as Go does, which omits the fraction of a whole number.
#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "the signature is serde's"
)]
pub(super) fn go_float<S: serde::Serializer>(
    value: &f32,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    if *value == 0.0 {
        serializer.serialize_u8(0)
    } else if (*value - 1.0).abs() < f32::EPSILON {
        serializer.serialize_u8(1)
    } else {
        serializer.serialize_f32(*value)
    }
}

/// Encodes binary data like Go's `[]byte`, as base64 with padding. Empty data is `null` or absent.
pub(super) mod base64_bytes {
    use base64::{DecodeError, Engine, engine::general_purpose::STANDARD};
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(crate) fn serialize<S: Serializer>(data: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(data))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<u8>, D::Error> {
        let text = String::deserialize(deserializer)?;
        STANDARD.decode(text.as_bytes()).map_err(|error| {
            let at = match error {
                DecodeError::InvalidByte(at, _) => at,
                _ => text.len(),
            };
            // Go's error message.
            let message = format_args!("illegal base64 data at input byte {at}");
            de::Error::custom(message)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{NodeSpec, ServiceSpec};

    #[test]
    fn keys_match_in_any_case_and_null_leaves_the_default() {
        let spec: NodeSpec =
            from_slice(br#"{"name":"n","LABELS":{"Key":"v","other":null},"ROLE":null,"x":1}"#)
                .unwrap();
        assert_eq!(spec.name, "n");
        assert_eq!(spec.labels["Key"], "v");
        assert_eq!(spec.labels["other"], "");
        assert_eq!(spec.role.as_str(), "");
        assert_eq!(
            from_slice::<NodeSpec>(b"null").unwrap(),
            NodeSpec::default()
        );
        assert_eq!(from_slice::<NodeSpec>(b"").unwrap(), NodeSpec::default());
    }

    #[test]
    fn a_wrong_field_is_named_by_its_path() {
        let body = br#"{"TaskTemplate":{"ContainerSpec":{"Mounts":[{},{"ReadOnly":"yes"}]}}}"#;
        let error = from_slice::<ServiceSpec>(body).unwrap_err().to_string();
        assert!(
            error.starts_with("invalid JSON: TaskTemplate.ContainerSpec.Mounts[1].ReadOnly: "),
            "{error}"
        );
    }

    #[test]
    fn paths_lead_through_maps_and_have_the_names_of_the_api() {
        let said = |body: &str| {
            from_slice::<NodeSpec>(body.as_bytes())
                .unwrap_err()
                .to_string()
        };
        assert_eq!(
            said(r#"{"labels":{"a":1}}"#),
            "invalid JSON: Labels.a: invalid type: integer `1`, expected a string"
        );
        assert_eq!(
            said("[]"),
            "invalid JSON: .: invalid type: sequence, expected an object"
        );
    }

    #[test]
    fn content_after_the_document_is_refused() {
        assert!(matches!(
            from_slice::<NodeSpec>(b"{} {}"),
            Err(ReadError::Trailing)
        ));
        assert!(matches!(
            from_slice::<NodeSpec>(b"{} x"),
            Err(ReadError::Trailing)
        ));
        assert!(from_slice::<NodeSpec>(b"{}\n ").is_ok());
        assert!(matches!(
            from_slice::<NodeSpec>(b"{"),
            Err(ReadError::Syntax(_))
        ));
    }
}
