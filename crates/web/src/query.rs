//! Query strings and form bodies.

use std::fmt::{self, Write};

/// The decoded fields of a query string or a form.
#[derive(Default)]
pub(crate) struct Fields(Vec<(String, String)>);

impl Fields {
    pub(crate) fn parse(text: &str) -> Self {
        let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
        Self(
            pairs
                .map(|(key, value)| (decode(key), decode(value)))
                .collect(),
        )
    }

    /// Returns the first value of `key`, or an empty string.
    pub(crate) fn get(&self, key: &str) -> &str {
        let field = self.0.iter().find(|(name, _)| name == key);
        field.map_or("", |(_, value)| value)
    }
}

/// Writes `path` and a query string with the fields that are not empty.
pub(crate) fn write(out: &mut impl Write, path: &str, fields: &[(&str, &str)]) -> fmt::Result {
    out.write_str(path)?;
    let mut separator = '?';
    for (key, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
        write!(out, "{separator}{key}=")?;
        separator = '&';
        for byte in value.bytes() {
            if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
                out.write_char(char::from(byte))?;
            } else {
                write!(out, "%{byte:02X}")?;
            }
        }
    }
    Ok(())
}

/// Decodes percent escapes and plus signs. Invalid escapes are left unchanged.
pub(crate) fn decode(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, after)) = rest.split_first() {
        let mut decoded = [0];
        if byte == b'%'
            && let Some((digits, after)) = after.split_at_checked(2)
            && hex::decode_to_slice(digits, &mut decoded).is_ok()
        {
            bytes.extend(decoded);
            rest = after;
        } else {
            bytes.push(if byte == b'+' { b' ' } else { byte });
            rest = after;
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
