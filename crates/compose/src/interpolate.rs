//! Expands `${VARIABLE}` in a file, following the rules of Compose.

use super::{
    check::Warnings,
    fault::Faults,
    limits::{MAX_INSERTED_BYTES, MAX_NESTING},
    node::{Data, Entry, Node},
};
use crate::variables::text::{Expression, split};

/// The warning about a variable that is used but not set.
pub(super) const UNSET: &str = "is not set, and defaults to an empty string";

/// The text before and after the name in the error about `${NAME:?}`.
pub(super) const REQUIRED: [&str; 2] = ["required variable ", " is missing a value: "];

/// Looks up a variable.
pub(super) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Expands the variables in every string value of `node`. Keys are not expanded.
pub(super) fn interpolate(
    node: &mut Node,
    lookup: Lookup<'_>,
    expansion: &mut Expansion,
    warnings: &mut Warnings,
) -> Faults {
    let mut faults = Faults::default();
    let line = node.line;
    match &mut node.data {
        Data::Text(text) if text.contains('$') => {
            // The limit is reported once.
            if expansion.inserted > MAX_INSERTED_BYTES {
                return faults;
            }
            match expansion.substitute(text, lookup) {
                Ok(replaced) => *text = replaced,
                Err(ExpandError::Template) => faults.add(Faults::new(line, format!(
                    "has an invalid interpolation format: {text:?}; you may need to escape any $ with another $"
                ))),
                Err(ExpandError::Missing(message) | ExpandError::Limit(message)) => {
                    faults.add(Faults::new(line, message));
                }
            }
            for name in expansion.unset.drain(..) {
                warnings.add(&name, UNSET, line);
            }
        }
        Data::List(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                faults.add(interpolate(item, lookup, expansion, warnings).under(index));
            }
        }
        Data::Map(entries) => {
            for Entry { key, value, .. } in entries {
                faults.add(interpolate(value, lookup, expansion, warnings).under(key));
            }
        }
        _ => {}
    }
    faults
}

/// Why a text cannot be expanded.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ExpandError {
    /// The syntax is invalid.
    Template,
    /// A required variable is not set. Holds the message.
    Missing(String),
    /// The expansion exceeds a limit. Holds the message.
    Limit(String),
}

/// The state of variable expansion in one file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Expansion {
    /// Variables that were used and are not set.
    pub(super) unset: Vec<String>,
    /// Bytes of all values that were looked up.
    inserted: usize,
    /// The number of variables around the text that is being expanded.
    depth: usize,
    /// Each value is enclosed in [marks](crate::variables::text).
    pub(super) marks: bool,
}

impl Expansion {
    /// Returns the text with its variables expanded.
    ///
    /// `$$` is a literal dollar sign, and so is a `$` that no name follows. After a name in braces, `:-` and `-` give a
    /// default, `:+` and `+` a replacement for a set value, and `:?` and `?` the error message for an unset one. With the
    /// colon, an empty value counts as unset. The text after the operator may contain variables.
    pub(super) fn substitute(
        &mut self,
        text: &str,
        lookup: Lookup<'_>,
    ) -> Result<String, ExpandError> {
        let mut out = String::with_capacity(text.len());
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            out.push_str(before);
            if !after.starts_with(|c: char| c.is_ascii_alphabetic() || "_{".contains(c)) {
                out.push('$');
                rest = after.strip_prefix('$').unwrap_or(after);
                continue;
            }
            let inner = after.strip_prefix('{');
            let (expression, after) = match inner {
                Some(inner) => inner.split_at(end_of_braces(inner).ok_or(ExpandError::Template)?),
                None => after.split_at(end_of_name(after)),
            };
            rest = if inner.is_some() { &after[1..] } else { after };
            let (name, operation) = expression.split_at(end_of_name(expression));
            if name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) {
                return Err(ExpandError::Template);
            }
            if self.depth == MAX_NESTING {
                return Err(ExpandError::Limit(format!(
                    "has variables nested more than {MAX_NESTING} levels deep"
                )));
            }

            self.depth += 1;
            let expanded = value(name, operation, lookup, self);
            self.depth -= 1;

            let mut expanded = expanded?;
            if self.marks {
                expanded = Expression::new(name, operation).mark(&expanded);
            }
            out.push_str(&expanded);
        }
        out.push_str(rest);
        Ok(out)
    }
}

fn end_of_name(text: &str) -> usize {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
    text.find(|c| !is_part(c)).unwrap_or(text.len())
}

/// Finds the brace that closes the one before `text`. If the braces do not balance, Compose takes
/// the last one of the line.
fn end_of_braces(text: &str) -> Option<usize> {
    let (mut open, mut last, mut is_skipped) = (1_usize, None, false);
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'\n' if last.is_some() => break,
            b'}' => last = Some(at),
            _ => {}
        }

        // Compose does not count the character after an opening brace, as in `{}` or `{{`.
        match byte {
            _ if is_skipped => is_skipped = false,
            b'{' => (open, is_skipped) = (open + 1, true),
            b'}' if open == 1 => break,
            b'}' => open -= 1,
            _ => {}
        }
    }
    last
}

fn value(
    name: &str,
    operation: &str,
    lookup: Lookup<'_>,
    expansion: &mut Expansion,
) -> Result<String, ExpandError> {
    let value = lookup(name);
    expansion.inserted += value.as_ref().map_or(0, String::len);
    if expansion.inserted > MAX_INSERTED_BYTES {
        let limit = MAX_INSERTED_BYTES >> 20;
        return Err(ExpandError::Limit(format!(
            "exceeds the {limit} MiB that variable expansion may add to one file"
        )));
    }
    let (strict, operation) = match operation.strip_prefix(':') {
        Some(operation) => (true, operation),
        None => (false, operation),
    };
    let given = value.filter(|value| !(strict && split(value).0.is_empty()));
    let mut chars = operation.chars();
    match chars.next() {
        None if !strict => Ok(given.unwrap_or_else(|| {
            expansion.unset.push(name.to_owned());
            String::new()
        })),
        Some('-') => given.map_or_else(|| expansion.substitute(chars.as_str(), lookup), Ok),
        Some('+') if given.is_some() => expansion.substitute(chars.as_str(), lookup),
        Some('+') => Ok(String::new()),
        Some('?') if given.is_none() => {
            let (message, _) = split(&expansion.substitute(chars.as_str(), lookup)?);
            let message = REQUIRED.join(name) + &message;
            Err(ExpandError::Missing(message))
        }
        Some('?') => Ok(given.unwrap_or_default()),
        _ => Err(ExpandError::Template),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn env(name: &str) -> Option<String> {
        match name {
            "A" => Some("a".into()),
            "EMPTY" => Some(String::new()),
            _ => None,
        }
    }

    #[test]
    fn variables_are_replaced_as_in_compose() {
        for (text, replaced) in [
            ("plain", "plain"),
            ("$A-${A}x", "a-ax"),
            ("$$A $${A}", "$A ${A}"),
            ("${NO}|$NO|", "||"),
            ("${NO-d}${EMPTY-d}", "d"),
            ("${NO:-d}${EMPTY:-e}${A:-f}", "dea"),
            ("${A?no}${EMPTY?no}", "a"),
            ("${NO:-a:-b}", "a:-b"),
            ("${NO:-}", ""),
            ("^/(.*)$ $1 a$", "^/(.*)$ $1 a$"),
            ("${NO:-${EMPTY:-x${A}}}y", "xay"),
            ("${A:+on}${EMPTY:+on}${EMPTY+set}${NO+set}", "onset"),
            ("${NO:-{}}", "{}"),
            ("${A:-{}}", "a"),
            ("${A:-http://h/{id}}/x", "a/x"),
            ("${NO:-(uid={user})}", "(uid={user})"),
            ("${NO:-{x}\n}", "{x\n}"),
            ("${NO:-x\ny}", "x\ny"),
            ("${A:-${NO?unused}}", "a"),
        ] {
            let replaced_now = Expansion::default().substitute(text, &env);
            assert_eq!(replaced_now.as_deref(), Ok(replaced), "{text}");
        }
    }

    #[test]
    fn what_cannot_be_replaced_is_named() {
        let missing = |message: &str| ExpandError::Missing(format!("required variable {message}"));
        for (text, bad) in [
            ("${", ExpandError::Template),
            ("${A", ExpandError::Template),
            ("${1}", ExpandError::Template),
            ("${A!x}", ExpandError::Template),
            ("${A:}", ExpandError::Template),
            ("${NO?why}", missing("NO is missing a value: why")),
            ("${EMPTY:?}", missing("EMPTY is missing a value: ")),
        ] {
            assert_eq!(
                Expansion::default().substitute(text, &env),
                Err(bad),
                "{text}"
            );
        }
    }

    #[test]
    fn nesting_is_limited() {
        let nested = |depth| {
            let text = format!("{}x{}", "${NO:-".repeat(depth), "}".repeat(depth));
            Expansion::default().substitute(&text, &env)
        };
        assert_eq!(nested(MAX_NESTING).as_deref(), Ok("x"));
        assert!(
            matches!(nested(50_000), Err(ExpandError::Limit(why)) if why.contains("100 levels"))
        );
    }

    #[test]
    fn faults_and_missing_variables_have_their_lines() {
        let mut node = Node::parse("a:\n  - x\n  - b: ${\n  - $NO\nc: ${NO} ${1}\n").unwrap();
        let mut warnings = Warnings::default();
        let faults =
            interpolate(&mut node, &env, &mut Expansion::default(), &mut warnings).sorted();
        let faults: Vec<String> = faults
            .iter()
            .map(|fault| format!("{}: {fault}", fault.line))
            .collect();
        assert_eq!(faults.len(), 2, "{faults:?}");
        assert!(
            faults[0].starts_with("3: a.1.b has an invalid"),
            "{faults:?}"
        );
        assert!(faults[1].starts_with("5: c has an invalid"), "{faults:?}");
        assert_eq!(warnings.0.into_values().collect::<Vec<_>>(), [[4, 5]]);
    }
}
