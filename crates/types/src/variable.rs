//! The variables of `shoal project env`. Each value is a secret.
//!
//! A spec's environment has a [`placeholder`] for the value, and its secrets have a reference with
//! the variable's [`target`]. The node joins the two when it creates the container.

use serde::{Deserialize, Serialize};

pub use crate::labels::USES_LABEL;
use crate::{Allow, object::File};

/// The start of a [`placeholder`].
pub const PLACEHOLDER: &str = "${stored:";
/// The start of a [`target`].
pub const TARGET: &str = "variable:";

pub const MAX_NAME: usize = 128;
pub const MAX_VALUE: usize = 64 << 10;
/// The most variables of one stack.
pub const MAX_VARIABLES: usize = 500;

/// A secret cannot be empty, and a variable cannot contain a zero byte.
const EMPTY: &[u8] = b"\0";

/// The settings of a variable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Variable {
    pub name: String,
    /// The short name of the only service that it applies to, or empty.
    pub service: String,
    /// The env file that it was imported from, or empty.
    pub file: String,
    /// It was set by name, so it replaces a value that the Compose file gives to that name.
    pub overrides: bool,
    /// A deployment may read the value.
    pub is_plain: bool,
    /// The variables that the value was computed from when it was imported.
    pub inputs: Vec<String>,
    /// The exceptions of the deploy token that chose the value; `None` for an administrator.
    pub confined: Option<Vec<Allow>>,
}

pub fn is_name(name: &str) -> bool {
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-[]".contains(&byte);
    (1..=MAX_NAME).contains(&name.len()) && name.bytes().all(is_part)
}

pub fn placeholder(name: &str) -> String {
    format!("{PLACEHOLDER}{name}}}")
}

/// Returns the target of a secret reference that provides a variable instead of a file.
pub fn target(name: &str) -> String {
    format!("{TARGET}{name}")
}

/// Returns the content of the secret that stores `value`.
pub fn content(value: &str) -> File {
    File::new(if value.is_empty() {
        EMPTY
    } else {
        value.as_bytes()
    })
}

/// The inverse of [`content`].
pub fn value(content: &File) -> Option<&str> {
    if content.data == EMPTY {
        return Some("");
    }
    std::str::from_utf8(&content.data).ok()
}

/// Replaces the placeholders in `text`. The error is the name of a variable without a value.
pub fn expand<'a>(
    text: &str,
    lookup: &mut dyn FnMut(&str) -> Option<&'a str>,
) -> Result<String, String> {
    let (mut expanded, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(PLACEHOLDER) {
        expanded.push_str(before);
        if let Some((name, after)) = after.split_once('}').filter(|(name, _)| is_name(name)) {
            expanded.push_str(lookup(name).ok_or_else(|| name.to_owned())?);
            rest = after;
        } else {
            expanded.push_str(PLACEHOLDER);
            rest = after;
        }
    }

    expanded.push_str(rest);
    Ok(expanded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_expanded_once_or_reported() {
        let mut lookup = |name: &str| (name == "A").then_some("${stored:B}");

        let expanded = expand("$A ${stored: ${stored:A}!", &mut lookup);
        assert_eq!(expanded.unwrap(), "$A ${stored: ${stored:B}!");
        assert_eq!(expand("${stored:B}", &mut lookup).unwrap_err(), "B");
    }
}
