//! Encodes a filter's instructions as base64 in JSON. It is compact, because every container start writes and reads it.

use std::fmt;

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::de::{Deserializer, Error, SeqAccess, Visitor};
use serde::ser::Serializer;

pub(super) fn serialize<S: Serializer>(program: &[u64], serializer: S) -> Result<S::Ok, S::Error> {
    let bytes: Vec<u8> = program
        .iter()
        .flat_map(|instruction| instruction.to_ne_bytes())
        .collect();
    serializer.serialize_str(&STANDARD.encode(bytes))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<u64>, D::Error> {
    deserializer.deserialize_any(Program)
}

struct Program;

impl<'de> Visitor<'de> for Program {
    type Value = Vec<u64>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a filter's program")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Vec<u64>, E> {
        let bytes = STANDARD.decode(text).map_err(E::custom)?;
        let (instructions, rest) = bytes.as_chunks();
        if !rest.is_empty() {
            return Err(E::invalid_length(bytes.len(), &self));
        }
        Ok(instructions
            .iter()
            .copied()
            .map(u64::from_ne_bytes)
            .collect())
    }

    /// Reads an array of numbers, which earlier builds wrote for containers that may still be
    /// running.
    fn visit_seq<A: SeqAccess<'de>>(self, mut numbers: A) -> Result<Vec<u64>, A::Error> {
        let mut program = Vec::new();
        while let Some(instruction) = numbers.next_element()? {
            program.push(instruction);
        }
        Ok(program)
    }
}

#[cfg(test)]
mod tests {
    use crate::seccomp::{SeccompFilter, default_seccomp};

    #[test]
    fn a_seccomp_filter_can_be_read_from_the_current_and_earlier_json_formats() {
        let filter = default_seccomp(0);
        let mut json = serde_json::to_value(&*filter).expect("plain data");
        assert!(json["program"].is_string());
        let read = |json| serde_json::from_value::<SeccompFilter>(json);
        assert_eq!(read(json.clone()).expect("a filter"), *filter);
        json["program"] = serde_json::json!(filter.program);
        assert_eq!(read(json.clone()).expect("a filter"), *filter);
        for wrong in ["AAAA", "?"] {
            json["program"] = wrong.into();
            assert!(read(json.clone()).is_err(), "{wrong}");
        }
    }
}
