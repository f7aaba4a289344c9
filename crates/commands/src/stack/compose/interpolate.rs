//! `${VARIABLE}` in the texts of a file, by the rules of Compose.

use super::{
    check::Remarks,
    fault::Faults,
    node::{Data, Entry, Node},
};

/// Where variables come from.
pub(super) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Replaces variables in every text of `node`; keys stay as they are.
pub(super) fn interpolate(node: &mut Node, lookup: Lookup<'_>, remarks: &mut Remarks) -> Faults {
    let mut faults = Faults::default();
    let line = node.line;
    match &mut node.data {
        Data::Text(text) if text.contains('$') => {
            let mut unset = Vec::new();
            match substitute(text, lookup, &mut unset) {
                Ok(replaced) => node.data = Data::Substituted(replaced),
                Err(Bad::Template) => faults.add(Faults::new(line, format!(
                    "has an invalid interpolation format: {text:?}; you may need to escape any $ with another $"
                ))),
                Err(Bad::Missing(what)) => faults.add(Faults::new(line, what)),
            }
            for name in unset {
                remarks.add(&name, "is not set, and taken for empty", line);
            }
        }
        Data::List(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                faults.add(interpolate(item, lookup, remarks).under(index));
            }
        }
        Data::Map(entries) => {
            for Entry { key, value, .. } in entries {
                faults.add(interpolate(value, lookup, remarks).under(key));
            }
        }
        _ => {}
    }
    faults
}

/// Why variables of a text cannot be replaced.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Bad {
    /// The text itself is wrong.
    Template,
    /// The file wants a variable that is not there, and this said.
    Missing(String),
}

/// The text with its variables replaced. Names of variables that are nowhere go to `unset`.
///
/// `$$` is a dollar, and so is one that no name follows.
/// After a name in braces, `:-` and `-` give a default, `:+` and `+` what stands in for a value, `:?` and
/// `?` what to say when there is none; the colon takes an empty value for none. What follows may hold variables, too.
pub(super) fn substitute(
    text: &str,
    lookup: Lookup<'_>,
    unset: &mut Vec<String>,
) -> Result<String, Bad> {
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
            Some(inner) => inner.split_at(end_of_braces(inner).ok_or(Bad::Template)?),
            None => after.split_at(end_of_name(after)),
        };
        rest = if inner.is_some() { &after[1..] } else { after };
        let (name, operation) = expression.split_at(end_of_name(expression));
        if name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) {
            return Err(Bad::Template);
        }
        out.push_str(&value(name, operation, lookup, unset)?);
    }
    out.push_str(rest);
    Ok(out)
}

fn end_of_name(text: &str) -> usize {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
    text.find(|c| !is_part(c)).unwrap_or(text.len())
}

/// Where the braces end that begin before `text`; those of variables inside are passed over.
fn end_of_braces(text: &str) -> Option<usize> {
    let mut open = 1;
    let mut before = ' ';
    for (at, c) in text.char_indices() {
        match c {
            '}' => open -= 1,
            '{' if before == '$' => open += 1,
            _ => {}
        }
        if open == 0 {
            return Some(at);
        }
        before = c;
    }
    None
}

fn value(
    name: &str,
    operation: &str,
    lookup: Lookup<'_>,
    unset: &mut Vec<String>,
) -> Result<String, Bad> {
    let value = lookup(name);
    let (strict, operation) = match operation.strip_prefix(':') {
        Some(operation) => (true, operation),
        None => (false, operation),
    };
    let given = value.filter(|value| !(strict && value.is_empty()));
    let mut chars = operation.chars();
    match chars.next() {
        None if !strict => Ok(given.unwrap_or_else(|| {
            unset.push(name.to_owned());
            String::new()
        })),
        Some('-') => given.map_or_else(|| substitute(chars.as_str(), lookup, unset), Ok),
        Some('+') if given.is_some() => substitute(chars.as_str(), lookup, unset),
        Some('+') => Ok(String::new()),
        Some('?') => given.map_or_else(
            || {
                let message = substitute(chars.as_str(), lookup, unset)?;
                let what = format!("required variable {name} is missing a value: {message}");
                Err(Bad::Missing(what))
            },
            Ok,
        ),
        _ => Err(Bad::Template),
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
        ] {
            let replaced_now = substitute(text, &env, &mut Vec::new());
            assert_eq!(replaced_now.as_deref(), Ok(replaced), "{text}");
        }
    }

    #[test]
    fn what_cannot_be_replaced_is_named() {
        let missing = |what: &str| Bad::Missing(format!("required variable {what}"));
        for (text, bad) in [
            ("${", Bad::Template),
            ("${A", Bad::Template),
            ("${1}", Bad::Template),
            ("${A!x}", Bad::Template),
            ("${A:}", Bad::Template),
            ("${NO?why}", missing("NO is missing a value: why")),
            ("${EMPTY:?}", missing("EMPTY is missing a value: ")),
        ] {
            assert_eq!(substitute(text, &env, &mut Vec::new()), Err(bad), "{text}");
        }
    }

    #[test]
    fn faults_and_missing_variables_have_their_lines() {
        let mut node = Node::parse("a:\n  - x\n  - b: ${\n  - $NO\nc: ${NO} ${1}\n").unwrap();
        let mut remarks = Remarks::default();
        let faults = interpolate(&mut node, &env, &mut remarks).in_order();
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
        assert_eq!(remarks.0.into_values().collect::<Vec<_>>(), [[4, 5]]);
    }
}
