//! Collects the errors of one service.

use std::collections::BTreeMap;

use shoal_compose::syntax::BadValue;

/// The errors of a service, each as its Compose key and a message.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ServiceErrors(pub(crate) Vec<(String, BadValue)>);

impl ServiceErrors {
    /// Returns the value, or records the error and returns a default.
    pub fn take<T: Default>(&mut self, field: &str, converted: Result<T>) -> T {
        converted.unwrap_or_else(|why| {
            self.0.push((field.to_owned(), why));
            T::default()
        })
    }
}

/// The error is a message that does not include the object's name.
pub(crate) type Result<T, E = BadValue> = std::result::Result<T, E>;

/// Looks up an object in a top-level section, such as `volumes`.
pub(crate) fn defined<'a, T>(
    kind: &str,
    name: &str,
    all: &'a BTreeMap<String, T>,
) -> Result<&'a T> {
    all.get(name).ok_or_else(|| undefined(kind, name, all))
}

pub(crate) fn undefined<T>(kind: &str, name: &str, defined: &BTreeMap<String, T>) -> BadValue {
    let suggestion = shoal_compose::spelling::nearest(name, defined.keys().map(String::as_str));
    let hint = suggestion.map_or_else(
        || format!("; define it in the top-level {kind}s section"),
        |suggestion| format!("; did you mean {suggestion}?"),
    );
    format!("undefined {kind} {name:?}{hint}").into()
}
