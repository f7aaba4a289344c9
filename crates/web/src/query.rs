//! Query strings and form bodies.

use std::fmt::{self, Write};

use shoal_api_types::percent;

/// The decoded fields of a query string or a form.
#[derive(Clone, Default)]
pub(crate) struct Fields(Vec<(String, String)>);

impl Fields {
    pub(crate) fn parse(text: &str) -> Self {
        let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
        Self(
            pairs
                .map(|(key, value)| (percent::decode_form(key), percent::decode_form(value)))
                .collect(),
        )
    }

    /// Returns the fields whose keys start with `prefix`, each with the rest of its key.
    pub(crate) fn with_prefix<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0
            .iter()
            .filter_map(move |(key, value)| Some((key.strip_prefix(prefix)?, value.as_str())))
    }

    pub(crate) fn is_set(&self, key: &str) -> bool {
        !self.get(key).is_empty()
    }

    /// Returns the words of a field, which spaces or commas separate.
    pub(crate) fn words(&self, key: &str) -> Vec<String> {
        self.get(key)
            .split([' ', ','])
            .filter(|word| !word.is_empty())
            .map(str::to_owned)
            .collect()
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
        write!(out, "{separator}{key}={}", percent::encode(value))?;
        separator = '&';
    }
    Ok(())
}
