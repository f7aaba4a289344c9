//! Splits a Dockerfile into instructions, handling directives, continued lines, comments and here-documents.

use shoal_engine::image::{dockerfile::Lines, words::raw_words};

use super::error::ParseError;
use crate::limits::{
    INSTRUCTION_BYTES_MAX, INSTRUCTIONS_MAX, LimitError, OPERANDS_MAX, check_count, check_size,
};

/// One instruction as it is written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Statement {
    /// The keyword in upper case.
    pub(crate) word: String,
    /// The keyword in its original case.
    pub(crate) written: String,
    /// The arguments, joined into one line.
    pub(crate) rest: String,
    pub(crate) lines: Lines,
    pub(crate) heredocs: Vec<Heredoc>,
    /// The instruction contains an empty continuation line.
    pub(crate) has_gap: bool,
}

/// Text that follows an instruction: `<<EOF`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heredoc {
    /// The delimiter.
    pub name: String,
    /// Whether variables are expanded, which is the case if the delimiter is unquoted.
    pub expand: bool,
    pub content: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Text {
    pub(crate) statements: Vec<Statement>,
    pub(crate) escape: char,
    /// The line number and value of the `syntax` directive.
    pub(crate) syntax: Option<(u32, String)>,
    /// The value of the `check` directive.
    pub(crate) check: String,
}

/// Splits `text` into instructions, and records their line numbers.
pub(crate) fn split_statements(text: &str) -> Result<Text, ParseError> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut lines = (1..).zip(text.split_inclusive('\n')).peekable();
    let (mut escape, mut syntax, mut check) = ('\\', None, String::new());
    let mut seen = Vec::new();
    while let Some((number, line)) = lines.peek() {
        let Some((key, value)) = directive(line) else {
            break;
        };
        if seen.contains(&key) {
            let text = format!("only one {key} parser directive can be used");
            return Err(ParseError::at(*number, text));
        }
        match key.as_str() {
            "escape" => {
                escape = match value {
                    "\\" => '\\',
                    "`" => '`',
                    other => {
                        let text = format!("invalid escape token '{other}' does not match ` or \\");
                        return Err(ParseError::at(*number, text));
                    }
                }
            }
            "syntax" => syntax = Some((*number, value.to_owned())),
            "check" => value.clone_into(&mut check),
            _ => {}
        }
        seen.push(key);
        lines.next();
    }
    let (mut statements, mut bytes) = (Vec::new(), 0);
    while let Some((first, line)) = lines.next() {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (part, mut continues) = continued(line, escape);
        let (mut whole, mut last) = (part.to_owned(), first);
        let mut has_gap = false;
        while continues {
            let Some((number, line)) = lines.next() else {
                break;
            };
            last = number;
            let trimmed = line.trim();
            // Empty lines and comments do not end a continuation.
            if trimmed.is_empty() || trimmed.starts_with('#') {
                has_gap |= trimmed.is_empty();
                continue;
            }
            let (part, more) = continued(line, escape);
            whole.push_str(part);
            continues = more;
        }
        let whole = whole.trim();
        if whole.is_empty() {
            continue;
        }
        let exceeded = |problem: LimitError| ParseError::at(first, problem);
        bytes += whole.len();
        check_size(bytes, INSTRUCTION_BYTES_MAX, "the instructions").map_err(exceeded)?;
        check_count(statements.len() + 1, INSTRUCTIONS_MAX, "instructions").map_err(exceeded)?;
        let (word, rest) = whole.split_once(char::is_whitespace).unwrap_or((whole, ""));
        let (written, word) = (word.to_owned(), word.to_ascii_uppercase());
        let mut heredocs = Vec::new();
        if can_have_heredocs(&word, rest) {
            let openers = heredocs_of(rest, escape);
            check_count(openers.len(), OPERANDS_MAX, "here-documents").map_err(exceeded)?;
            for (name, expand, strips_tabs) in openers {
                let mut content = String::new();
                loop {
                    let Some((number, line)) = lines.next() else {
                        return Err(ParseError::at(first, "unterminated heredoc"));
                    };
                    last = number;
                    let line = if strips_tabs {
                        line.trim_start_matches('\t')
                    } else {
                        line
                    };
                    if line.trim_end_matches(['\n', '\r']) == name {
                        break;
                    }
                    content.push_str(line);
                }
                heredocs.push(Heredoc {
                    name,
                    expand,
                    content,
                });
            }
        }
        statements.push(Statement {
            word,
            written,
            rest: rest.trim().to_owned(),
            lines: Lines { first, last },
            heredocs,
            has_gap,
        });
    }
    Ok(Text {
        statements,
        escape,
        syntax,
        check,
    })
}

/// Parses a `# key=value` directive. A line with an unknown key is a comment, and ends the directives.
fn directive(line: &str) -> Option<(String, &str)> {
    let (key, value) = line.trim().strip_prefix('#')?.split_once('=')?;
    let key = key.trim().to_ascii_lowercase();
    let is_known = ["escape", "syntax", "check"].contains(&key.as_str());
    is_known.then_some((key, value.trim()))
}

/// Strips the line ending, and returns whether the line is continued. A doubled escape character does not continue it.
fn continued(line: &str, escape: char) -> (&str, bool) {
    let line = line.trim_end_matches(['\n', '\r']);
    match line.trim_end_matches([' ', '\t']).strip_suffix(escape) {
        Some(before) if !before.ends_with(escape) => (before, true),
        _ => (line, false),
    }
}

fn can_have_heredocs(word: &str, rest: &str) -> bool {
    let word = match word {
        "ONBUILD" => rest.split_whitespace().next().unwrap_or_default(),
        word => word,
    };
    matches!(word.to_ascii_uppercase().as_str(), "RUN" | "COPY" | "ADD")
}

/// An instruction followed by its here-documents, as it was written.
pub(crate) fn with_heredocs(line: &str, heredocs: &[Heredoc]) -> String {
    let mut text = line.to_owned();
    for heredoc in heredocs {
        text.extend(["\n", &heredoc.content, &heredoc.name]);
    }
    text
}

/// Returns the here-documents that a line opens: the delimiter, whether to expand variables, and whether to strip leading tabs.
fn heredocs_of(rest: &str, escape: char) -> Vec<(String, bool, bool)> {
    let words = with_whole_heredocs(raw_words(rest, escape));
    words.iter().filter_map(|word| heredoc(word)).collect()
}

/// Joins `<< EOF` into one word, except in shell arithmetic, where `<<` is a shift.
pub(crate) fn with_whole_heredocs(words: Vec<String>) -> Vec<String> {
    let (mut whole, mut is_arithmetic) = (Vec::<String>::new(), false);
    for word in words {
        match whole.last_mut() {
            Some(last) if !is_arithmetic && matches!(last.as_str(), "<<" | "<<-") => {
                last.push_str(&word);
            }
            _ => {
                is_arithmetic = (is_arithmetic || word.contains("((")) && !word.contains("))");
                whole.push(word);
            }
        }
    }
    whole
}

/// `<<NAME`, `<<-NAME`, `3<<"NAME"`.
pub(crate) fn heredoc(word: &str) -> Option<(String, bool, bool)> {
    let word = word.trim_start_matches(|c: char| c.is_ascii_digit());
    let rest = word.strip_prefix("<<")?;
    let (rest, strips_tabs) = match rest.strip_prefix('-') {
        Some(rest) => (rest, true),
        None => (rest, false),
    };
    let name: String = rest
        .chars()
        .filter(|c| !matches!(c, '"' | '\'' | '\\'))
        .collect();
    let is_name = !name.is_empty() && !rest.contains('<');
    is_name.then(|| (name.clone(), name == rest, strips_tabs))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str) -> Vec<(String, String, u32, u32)> {
        let parsed = split_statements(text).unwrap().statements.into_iter();
        parsed
            .map(|s| (s.word, s.rest, s.lines.first, s.lines.last))
            .collect()
    }

    fn one(word: &str, rest: &str, first: u32, last: u32) -> (String, String, u32, u32) {
        (word.to_owned(), rest.to_owned(), first, last)
    }

    #[test]
    fn lines_are_joined_and_counted() {
        let text = "\u{feff}# a comment\n\n  from a\nRUN one && \\\n  # not here\n\n  two \\ \n\t&& three\nCMD x\\\\\nUSER u";
        let expected = [
            one("FROM", "a", 3, 3),
            one("RUN", "one &&   two \t&& three", 4, 8),
            one("CMD", "x\\\\", 9, 9),
            one("USER", "u", 10, 10),
        ];
        assert_eq!(of(text), expected);
        assert_eq!(of("RUN a \\"), [one("RUN", "a", 1, 1)]);
    }

    #[test]
    fn directives_come_first() {
        let text =
            split_statements("# syntax = docker/dockerfile:1\n#escape=`\nRUN a `\n b\\\n").unwrap();
        assert_eq!(text.syntax, Some((1, "docker/dockerfile:1".to_owned())));
        assert_eq!(text.statements[0].rest, "a  b\\");
        assert_eq!(
            split_statements("# x\n# escape=`\nRUN a").unwrap().escape,
            '\\'
        );
        let error = split_statements("# escape=\\\n# escape=`\n").unwrap_err();
        assert_eq!(
            error.to_string(),
            "dockerfile parse error on line 2: only one escape parser directive can be used"
        );
    }

    #[test]
    fn heredocs_end_with_their_names() {
        let text =
            "RUN <<EOF cat 3<<-'B'\na\nEOF \nEOF\n\t# b\n\tB\nUSER x\nRUN \"<<no\"\nENV <<a\n";
        let text = split_statements(text).unwrap().statements;
        assert_eq!(text.len(), 4);
        let [a, b] = &text[0].heredocs[..] else {
            panic!("{text:?}")
        };
        assert_eq!((a.content.as_str(), a.expand), ("a\nEOF \n", true));
        assert_eq!((b.content.as_str(), b.expand), ("# b\n", false));
        assert_eq!((text[0].lines.last, text[1].lines.first), (6, 7));
        let error = split_statements("FROM a\nRUN <<X\na")
            .unwrap_err()
            .to_string();
        assert_eq!(
            error,
            "dockerfile parse error on line 2: unterminated heredoc"
        );
    }
}
