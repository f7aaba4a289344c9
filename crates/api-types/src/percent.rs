//! Percent-encoding in the API's URLs and in log details.
//!
//! Decoding leaves a malformed escape unchanged, and replaces invalid UTF-8 with U+FFFD.

use percent_encoding::{
    AsciiSet, NON_ALPHANUMERIC, PercentEncode, percent_decode_str, utf8_percent_encode,
};

/// Everything except the unreserved characters of RFC 3986.
const VALUE: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const SEGMENT: &AsciiSet = &VALUE.remove(b':').remove(b'@');
const PATH: &AsciiSet = &SEGMENT.remove(b'/');

/// Encodes a value in a query. A space becomes `%20`.
pub fn encode(text: &str) -> PercentEncode<'_> {
    utf8_percent_encode(text, VALUE)
}

/// Encodes like Go's `url.QueryEscape`. A space becomes `+`.
pub fn encode_form(text: &str) -> String {
    encode(text).to_string().replace("%20", "+")
}

/// Encodes an object's name in a path.
pub(crate) fn encode_name(name: &str, keeps_slashes: bool) -> PercentEncode<'_> {
    utf8_percent_encode(name, if keeps_slashes { PATH } else { SEGMENT })
}

/// Decodes a part of a path, in which `+` is literal.
pub fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Decodes a key or value of a query or form, in which `+` is a space.
pub fn decode_form(text: &str) -> String {
    decode(&text.replace('+', " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn form_values_survive_a_round_trip() {
        let (text, encoded) = ("a b+%20-._~*é", "a+b%2B%2520-._~%2A%C3%A9");
        assert_eq!(encode_form(text), encoded);
        assert_eq!(decode_form(encoded), text);
    }

    #[test]
    fn paths_keep_plus_signs_and_malformed_escapes() {
        assert_eq!(decode("a%2Cb%3dc+%zz%4"), "a,b=c+%zz%4");
    }
}
