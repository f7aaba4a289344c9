//! Applies Compose's rules to a `command` or `entrypoint` that is a string.
//!
//! Compose runs no shell, and silently drops everything from the first shell operator on. Published
//! files rely on that: the program would reject `&&` as an argument. An operator inside a word is
//! kept, because it may be part of a password or URL.

use super::{
    check::Warnings,
    node::{Data, Entry, Node},
};

pub(super) fn apply(root: &mut Node, warnings: &mut Warnings) {
    let sections = entries(root).filter(|section| section.key == "services");
    let services = sections.flat_map(|section| entries(&mut section.value));

    for entry in services.flat_map(|service| entries(&mut service.value)) {
        let ("command" | "entrypoint", Data::Text(text)) = (&*entry.key, &mut entry.value.data)
        else {
            continue;
        };

        let (rewritten, warning) = rewrite(text);
        *text = rewritten;
        if let Some(warning) = warning {
            warnings.add(&entry.key, warning, entry.line);
        }
    }
}

fn entries(node: &mut Node) -> impl Iterator<Item = &mut Entry> {
    match &mut node.data {
        Data::Map(entries) => entries.iter_mut(),
        _ => [].iter_mut(),
    }
}

const CUT: &str =
    "ends at its first unquoted ; & | < or >, as in Compose. To run a shell, use sh -c '...'";
const KEPT: &str = "has ; & | < or > inside a word, where Compose would end it. Quote the word";
/// A comment is skipped, because the program would otherwise get it as arguments.
const COMMENT: &str =
    "has a # comment, which Compose would pass as arguments. Quote the # to keep it";

/// Returns a text that splits into Compose's words, and a warning if a part is dropped.
fn rewrite(text: &str) -> (String, Option<&'static str>) {
    let (mut out, mut warning) = (String::new(), None);
    let (mut closer, mut word_start) = (None, 0);

    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (closer, c) {
            (Some(end), _) if c == end => closer = None,
            (_, '\\') if closer != Some('\'') => {
                out.push(c);
                out.extend(chars.next());
                continue;
            }
            // A command substitution is not run, but stays one word.
            (Some(')' | '`'), _) => out.push('\\'),
            (None, '\'' | '"' | '`') => closer = Some(c),
            (None, '(') if out.ends_with('$') => closer = Some(')'),
            (None, '#') if word_start == out.len() => {
                chars.find(|c| *c == '\n');
                warning = Some(COMMENT);
                continue;
            }
            (None, ' ' | '\t' | '\r' | '\n') => word_start = out.len() + 1,
            (None, ';' | '&' | '|' | '<' | '>') => {
                // The number in `2>file` belongs to the operator.
                if c == '>' && matches!(&out[word_start..], "1" | "2") {
                    out.truncate(word_start);
                }
                let ends_command = c == ';' && chars.clone().next().is_none_or(char::is_whitespace);
                if word_start == out.len() || ends_command {
                    return (out, Some(CUT));
                }
                warning = Some(KEPT);
            }
            _ => {}
        }
        out.push(c);
    }
    (out, warning)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::syntax::ShellWords;

    #[test]
    fn a_command_ends_at_its_first_unquoted_operator() {
        for (text, expected, warning) in [
            ("a b &&c", &["a", "b"][..], Some(CUT)),
            ("a b; c", &["a", "b"], Some(CUT)),
            (
                "a /?b&c 12>d;e f",
                &["a", "/?b&c", "12>d;e", "f"],
                Some(KEPT),
            ),
            ("a 2>/dev/null b", &["a"], Some(CUT)),
            (
                r#"a p\;q "r;s" 't\' u#"#,
                &["a", "p;q", "r;s", "t\\", "u#"],
                None,
            ),
            (
                "a $(b; c) `d | e` f <g",
                &["a", "$(b; c)", "`d | e`", "f"],
                Some(CUT),
            ),
            ("a # b's; c\nd", &["a", "d"], Some(COMMENT)),
        ] {
            let (rewritten, found) = rewrite(text);
            let ShellWords(words) = rewritten.parse().unwrap();
            assert_eq!(words, expected, "{text}");
            assert_eq!(found, warning, "{text}");
        }
    }
}
