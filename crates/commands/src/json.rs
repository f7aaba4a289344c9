//! Helpers for JSON that has no API type, such as Docker's configuration file.

use serde_json::Value;

/// Returns the string at the JSON pointer `path`, or an empty string.
pub(crate) fn text<'a>(value: &'a Value, path: &str) -> &'a str {
    value.pointer(path).and_then(Value::as_str).unwrap_or("")
}

/// Converts a JSON fixture to an API type.
#[cfg(test)]
pub(crate) fn typed<T: serde::de::DeserializeOwned>(value: Value) -> T {
    shoal_api_types::wire::json::from_value(value).unwrap()
}
