//! gRPC metadata: text values in HTTP/2 headers.
//!
//! If any value of a key is not printable ASCII, BuildKit percent-encodes all values of that key and sets `KEY-encoded`.

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{percent_decode_str, percent_encode_byte};

/// Returns the first value of `key` without decoding it, or an empty string.
pub fn get(metadata: &HeaderMap, key: &str) -> String {
    let value = metadata.get(key).and_then(|value| value.to_str().ok());
    value.unwrap_or_default().to_owned()
}

/// Returns the decoded values of `key`.
pub fn get_all(metadata: &HeaderMap, key: &str) -> Vec<String> {
    let is_encoded = metadata.contains_key(format!("{key}-encoded"));
    let decode = if is_encoded { unescape } else { str::to_owned };
    let values = metadata.get_all(key).iter();
    values
        .filter_map(|value| value.to_str().ok())
        .map(decode)
        .collect()
}

/// Adds the values of `key`, encoding them if necessary.
pub fn put(metadata: &mut HeaderMap, key: &'static str, values: &[impl AsRef<str>]) {
    let values = values.iter().map(AsRef::as_ref);
    let is_plain = values.clone().flat_map(str::bytes).all(is_printable);
    for value in values {
        if let Ok(value) = HeaderValue::try_from(escape(value, |_| is_plain)) {
            metadata.append(key, value);
        }
    }
    if !is_plain && let Ok(name) = HeaderName::try_from(format!("{key}-encoded")) {
        metadata.insert(name, HeaderValue::from_static("1"));
    }
}

pub(crate) fn is_printable(byte: u8) -> bool {
    matches!(byte, b' '..=b'~')
}

/// Percent-encodes the bytes that `keep` rejects. `keep` must reject all non-ASCII bytes.
pub(crate) fn escape(text: &str, keep: impl Fn(u8) -> bool) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        if keep(byte) {
            out.push(char::from(byte));
        } else {
            out.push_str(percent_encode_byte(byte));
        }
    }
    out
}

pub(crate) fn unescape(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_survive_a_round_trip() {
        for values in [&["a b", "100%41"][..], &["a%41", "über\n"], &[]] {
            let mut metadata = HeaderMap::new();
            put(&mut metadata, "key", values);
            assert_eq!(get_all(&metadata, "key"), values);
        }
    }
}
