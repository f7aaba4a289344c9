//! Parses env files as Compose does: `.env`, and the `env_file` of a service.
//!
//! A container's `--env-file` has simpler rules, where quotes are part of the value (`opts/list.rs`).

use std::collections::BTreeMap;

use super::interpolate::{ExpandError, Expansion, Lookup};

/// A variable. The value is `None` for a bare name, which takes its value from the environment.
pub(super) type Variable = (String, Option<String>);

/// The variables of a file in order, and the unset names that their values refer to.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Variables {
    pub(super) all: Vec<Variable>,
    pub(super) unset: Vec<String>,
    /// The position in `all` of the latest variable of each name.
    index: BTreeMap<String, usize>,
    expansion: Expansion,
}

#[derive(Debug, thiserror::Error)]
enum SyntaxError {
    #[error("the variable has no name")]
    NoName,
    #[error("{0:?} is not allowed in a variable name")]
    Name(char),
    #[error("unexpected text after the closing {0}")]
    AfterQuote(char),
    #[error("the opening {0} is never closed")]
    Unclosed(char),
    #[error("{0}")]
    Missing(String),
    #[error("the value {0}")]
    Limit(String),
}

/// A syntax error and its line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ParseError {
    pub(super) line: usize,
    pub(super) why: String,
}

/// Parses a file. Values may refer to earlier variables and to those of `lookup`.
pub(super) fn parse(text: &str, lookup: Lookup<'_>) -> Result<Variables, ParseError> {
    parse_with(text, Scope::after(lookup), false)
}

/// The variables from outside a file that its values may refer to.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    /// These take precedence over the file's own variables.
    pub(super) overrides: Lookup<'a>,
    pub(super) defaults: Lookup<'a>,
}

impl<'a> Scope<'a> {
    pub(super) fn after(defaults: Lookup<'a>) -> Self {
        Self {
            overrides: &|_| None,
            defaults,
        }
    }
}

pub(super) fn parse_with(
    text: &str,
    scope: Scope<'_>,
    marks: bool,
) -> Result<Variables, ParseError> {
    let mut variables = Variables::default();
    variables.expansion.marks = marks;

    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let statement = rest;
        rest = match statement.strip_prefix('#') {
            Some(comment) => after_line(comment),
            None => variables.read(statement, scope).map_err(|why| {
                let line = text[..text.len() - statement.len()].matches('\n').count() + 1;
                ParseError {
                    line,
                    why: why.to_string(),
                }
            })?,
        }
        .trim_start();
    }
    Ok(variables)
}

impl Variables {
    /// Parses the variable at the start of `text` and returns the remaining text.
    fn read<'a>(&mut self, text: &'a str, scope: Scope<'_>) -> Result<&'a str, SyntaxError> {
        let blank = [' ', '\t'];
        let text = match text.strip_prefix("export") {
            Some(rest) if rest.starts_with(blank) => rest.trim_start_matches(blank),
            _ => text,
        };
        let end = text.find(['=', ':', '\n']).unwrap_or(text.len());
        let (name, rest) = text.split_at(end);
        let Some(rest) = rest.strip_prefix(['=', ':']) else {
            self.push(checked(without_comment(name))?, None);
            return Ok(rest);
        };
        let name = checked(name.trim_end())?;
        let start = rest.trim_start_matches(blank);
        let (value, rest) = match start.chars().next() {
            Some('\'') => quoted(&start[1..], '\'')?,
            Some('"') => {
                let (value, rest) = quoted(&start[1..], '"')?;
                (self.expand(&escaped(&value), scope)?, rest)
            }
            _ => {
                let line = &rest[..rest.find('\n').unwrap_or(rest.len())];
                let value = self.expand(without_comment(line).trim_start(), scope)?;
                (value, &rest[line.len()..])
            }
        };
        self.push(name, Some(value));
        Ok(rest)
    }

    fn push(&mut self, name: String, value: Option<String>) {
        self.index.insert(name.clone(), self.all.len());
        self.all.push((name, value));
    }

    /// Expands variables. A dollar sign that starts no variable is kept, because passwords often contain one.
    fn expand(&mut self, value: &str, scope: Scope<'_>) -> Result<String, SyntaxError> {
        let (all, index) = (&self.all, &self.index);
        let known = |name: &str| {
            (scope.overrides)(name)
                .or_else(|| all[*index.get(name)?].1.clone())
                .or_else(|| (scope.defaults)(name))
        };
        let result = self.expansion.substitute(value, &known);
        let mut unset = std::mem::take(&mut self.expansion.unset);
        let expanded = match result {
            Ok(expanded) => expanded,
            Err(ExpandError::Template) => return Ok(value.to_owned()),
            Err(ExpandError::Missing(message)) => return Err(SyntaxError::Missing(message)),
            Err(ExpandError::Limit(message)) => return Err(SyntaxError::Limit(message)),
        };
        self.unset.append(&mut unset);
        Ok(expanded)
    }
}

fn checked(name: &str) -> Result<String, SyntaxError> {
    let is_part = |c: char| c.is_alphanumeric() || "_.-[]".contains(c);
    match name.chars().find(|c| !is_part(*c)) {
        None if name.is_empty() => Err(SyntaxError::NoName),
        None => Ok(name.to_owned()),
        Some(c) => Err(SyntaxError::Name(c)),
    }
}

/// Strips a comment, which starts with a `#` after whitespace.
fn without_comment(line: &str) -> &str {
    let is_comment = |(at, _): &(usize, &str)| line[..*at].ends_with([' ', '\t']);
    let end = line.match_indices('#').find(is_comment);
    line[..end.map_or(line.len(), |(at, _)| at)].trim_end()
}

fn after_line(text: &str) -> &str {
    text.find('\n').map_or("", |end| &text[end..])
}

/// Returns the text up to the closing quote, and the rest. Only a comment may follow on the same line. A backslash escapes
/// the quote, and is kept before any other character.
fn quoted(text: &str, quote: char) -> Result<(String, &str), SyntaxError> {
    let mut value = String::new();
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        if c == quote {
            let rest = &text[at + 1..];
            let line = &rest[..rest.find('\n').unwrap_or(rest.len())];
            if !line.trim().is_empty() && !line.trim_start().starts_with('#') {
                return Err(SyntaxError::AfterQuote(quote));
            }
            return Ok((value, after_line(rest)));
        }
        if c == '\\' {
            match chars.next() {
                Some((_, next)) if next == quote => value.push(quote),
                Some((_, next)) => value.extend(['\\', next]),
                None => value.push('\\'),
            }
        } else {
            value.push(c);
        }
    }
    Err(SyntaxError::Unclosed(quote))
}

/// Resolves the escape sequences of a double-quoted value. `\$` becomes a literal dollar sign.
fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match chars.next() {
            Some('a') => out.push('\x07'),
            Some('b') => out.push('\x08'),
            Some('f') => out.push('\x0c'),
            Some('v') => out.push('\x0b'),
            Some('0') => {
                let digits = chars
                    .as_str()
                    .get(..3)
                    .filter(|digits| !digits.starts_with('+'));
                let code = digits.and_then(|digits| u8::from_str_radix(digits, 8).ok());
                // Without three octal digits, Compose drops the zero.
                out.push(code.map_or('\\', char::from));
                if code.is_some() {
                    chars.nth(2);
                }
            }
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('t') => out.push('\t'),
            Some('\\') | None => out.push('\\'),
            Some('$') => out.push_str("$$"),
            Some(other) => out.extend(['\\', other]),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn env(name: &str) -> Option<String> {
        (name == "OUTSIDE").then(|| "out".to_owned())
    }

    fn value(line: &str) -> Result<String, String> {
        let variables = parse(line, &env).map_err(|error| error.why)?;
        let [(name, value)] = variables.all.as_slice() else {
            panic!("{line}: {variables:?}");
        };
        assert_eq!(name, "A", "{line}");
        Ok(value.clone().unwrap_or_else(|| "(none)".to_owned()))
    }

    #[test]
    fn values_are_as_compose_reads_them() {
        for (line, expected) in [
            ("A=b", "b"),
            ("export A=b", "b"),
            (" A = b ", "b"),
            ("A: b", "b"),
            ("A=", ""),
            ("A", "(none)"),
            ("A=b # c", "b"),
            ("A=b#c", "b#c"),
            ("A=#fff", "#fff"),
            ("A=${OUTSIDE:-/{id}}", "out"),
            ("A= # c", ""),
            ("A=\"b # c\" # d", "b # c"),
            ("A='b $OUTSIDE \\n'", "b $OUTSIDE \\n"),
            ("A='it\\'s'", "it's"),
            ("A=\"b\\n$OUTSIDE\\$x\\\"\"", "b\nout$x\""),
            ("A='b\nc'", "b\nc"),
            ("A={\"b\": 'c'}", "{\"b\": 'c'}"),
            ("A=${OUTSIDE}-${NO:-d}", "out-d"),
            ("A=p$1$", "p$1$"),
            ("A=a=b:c", "a=b:c"),
            ("# A=1\n\nA=2\n# A=3", "2"),
        ] {
            assert_eq!(value(line).as_deref(), Ok(expected), "{line}");
        }
    }

    #[test]
    fn values_refer_to_those_before_them() {
        let variables = parse("A=1\nB=${A}2\nC=$NO\n", &env).unwrap();
        assert_eq!(variables.all[1], ("B".into(), Some("12".into())));
        assert_eq!(variables.unset, ["NO"]);
    }

    #[test]
    fn a_variable_that_keeps_doubling_is_refused() {
        let error = parse(&format!("A=x\n{}", "A=$A$A\n".repeat(60)), &env).unwrap_err();
        assert!(
            error.line == 25 && error.why.contains("16 MiB"),
            "{error:?}"
        );
    }

    #[test]
    fn what_cannot_be_read_has_its_line() {
        for (text, line, why) in [
            ("A=1\n=2", 2, "the variable has no name"),
            ("A=1\n\n  B C=2", 3, "' ' is not allowed in a variable name"),
            ("A='1\nB=2", 1, "the opening ' is never closed"),
            ("A=\"1\" 2", 1, "unexpected text after the closing \""),
            (
                "A=${NO:?give it}",
                1,
                "required variable NO is missing a value: give it",
            ),
        ] {
            let why = why.to_owned();
            assert_eq!(parse(text, &env), Err(ParseError { line, why }), "{text}");
        }
    }
}
