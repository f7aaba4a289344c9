//! The options at the beginning of an instruction: `--from=x`.

use std::collections::BTreeMap;

use super::error::InstructionError;
use crate::{
    limits::{OPERANDS_MAX, check_count},
    text::hint,
};

/// The type of a flag's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FlagKind {
    Text,
    Flag,
    /// It may be given several times.
    List,
}

#[derive(Debug, Default)]
pub(super) struct Options(BTreeMap<String, Vec<String>>);

impl Options {
    /// Parses the leading flags, and returns them with the rest of the line.
    pub(super) fn parse<'a>(
        rest: &'a str,
        escape: char,
        known: &[(&str, FlagKind)],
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
            let kind = found
                .ok_or_else(|| InstructionError::UnknownFlag(name.to_owned(), hint()))?
                .1;
            let value = match (kind, value) {
                (FlagKind::Flag, None) => "true",
                (FlagKind::Flag, Some(value)) if value.eq_ignore_ascii_case("true") => "true",
                (FlagKind::Flag, Some(value)) if value.eq_ignore_ascii_case("false") => "false",
                (FlagKind::Flag, Some(value)) => {
                    return Err(InstructionError::NotBoolean(
                        name.to_owned(),
                        value.to_owned(),
                    ));
                }
                (_, None) => return Err(InstructionError::MissingValue(name.to_owned())),
                (_, Some(value)) => value,
            };
            let values = options.0.entry(name.to_owned()).or_default();
            if !values.is_empty() && kind != FlagKind::List {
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

/// Returns the first word without its quotes, and the offset of its end.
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
