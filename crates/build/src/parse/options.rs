//! The options at the beginning of an instruction: `--from=x`.

use crate::text::hint;
use std::collections::BTreeMap;

use super::error::InstructionError;
use crate::limits::{OPERANDS_MAX, check_count};

/// What an instruction knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Takes {
    Text,
    Flag,
    /// It may be given several times.
    List,
}

#[derive(Debug, Default)]
pub(super) struct Options(BTreeMap<String, Vec<String>>);

impl Options {
    /// Cuts them off the rest of a line.
    pub(super) fn cut<'a>(
        rest: &'a str,
        escape: char,
        known: &[(&str, Takes)],
    ) -> Result<(Self, &'a str), InstructionError> {
        let mut options = Self::default();
        let mut rest = rest.trim_start();
        while rest.starts_with("--") {
            let (word, end) = word(rest, escape);
            rest = rest[end..].trim_start();
            if word == "--" {
                break;
            }
            let (name, value) = match word[2..].split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (&word[2..], None),
            };
            let found = known.iter().find(|(known, _)| *known == name);
            let hint = || hint(name, known.iter().map(|(known, _)| *known));
            let takes = found
                .ok_or_else(|| InstructionError::UnknownFlag(name.to_owned(), hint()))?
                .1;
            let value = match (takes, value) {
                (Takes::Flag, None) => "true",
                (Takes::Flag, Some(value)) if value.eq_ignore_ascii_case("true") => "true",
                (Takes::Flag, Some(value)) if value.eq_ignore_ascii_case("false") => "false",
                (Takes::Flag, Some(value)) => {
                    return Err(InstructionError::NotBoolean(
                        name.to_owned(),
                        value.to_owned(),
                    ));
                }
                (_, None) => return Err(InstructionError::MissingValue(name.to_owned())),
                (_, Some(value)) => value,
            };
            let values = options.0.entry(name.to_owned()).or_default();
            if !values.is_empty() && takes != Takes::List {
                return Err(InstructionError::DuplicateFlag(name.to_owned()));
            }
            values.push(value.to_owned());
            check_count(values.len(), OPERANDS_MAX, &format!("--{name} flags"))?;
        }
        Ok((options, rest))
    }

    pub(super) fn text(&mut self, name: &str) -> Option<String> {
        self.0.remove(name)?.pop()
    }

    pub(super) fn flag(&mut self, name: &str) -> Option<bool> {
        self.text(name).map(|value| value == "true")
    }

    pub(super) fn list(&mut self, name: &str) -> Vec<String> {
        self.0.remove(name).unwrap_or_default()
    }
}

/// The first word without its quotes, and where it ends.
fn word(text: &str, escape: char) -> (String, usize) {
    let (mut word, mut quote) = (String::new(), None);
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match quote {
            None if c.is_whitespace() => return (word, at),
            None if matches!(c, '"' | '\'') => quote = Some(c),
            Some(end) if c == end => quote = None,
            _ if c == escape => word.extend(chars.next().map(|(_, c)| c)),
            _ => word.push(c),
        }
    }
    (word, text.len())
}
