//! A regular expression for log messages, and its translation for the encoded files.
//!
//! Decoding every entry would be several times slower than `grep`. The translation matches within
//! every entry whose message matches, and in few others, so a search decodes only those.

use regex::{
    Regex as TextRegex,
    bytes::{Regex, RegexBuilder},
};
use shoal_types::text::without_colors;

const MAX_LENGTH: usize = 1024;
/// The limit of a compiled expression in bytes.
const MAX_SIZE: usize = 8 << 20;
/// The characters that the files store unescaped.
const PLAIN: &str = r#"[^\x00-\x1f"\\]"#;
const ANY_ESCAPE: &str = r#"\\(?:u00[01][0-9a-f]|["\\bfnrt])"#;

#[derive(Debug, Default)]
pub struct Pattern {
    message: Option<Regex>,
    /// `None` makes every entry a candidate.
    pub(super) encoded: Option<Regex>,
}

impl Pattern {
    /// Returns the message for the user if `text` is not a valid pattern.
    pub fn check(text: &str, ignore_case: bool) -> Result<(), String> {
        parse(text, ignore_case).map(drop)
    }

    pub(super) fn new(text: &str, ignore_case: bool) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        Ok(Self {
            message: Some(parse(text, ignore_case)?),
            encoded: translate(text).and_then(|text| compile(&text, ignore_case).ok()),
        })
    }

    /// Matches the message as the user sees it, without colours, or as it was written.
    pub(super) fn matches(&self, message: &[u8]) -> bool {
        let plain = || without_colors(&String::from_utf8_lossy(message));
        self.message.as_ref().is_none_or(|regex| {
            regex.is_match(message)
                || (message.contains(&0x1b) && regex.is_match(plain().as_bytes()))
        })
    }
}

fn compile(text: &str, ignore_case: bool) -> Result<Regex, regex::Error> {
    RegexBuilder::new(text)
        .case_insensitive(ignore_case)
        .size_limit(MAX_SIZE)
        .build()
}

fn parse(text: &str, ignore_case: bool) -> Result<Regex, String> {
    if text.len() > MAX_LENGTH {
        return Err(format!(
            "invalid grep pattern: it is longer than {MAX_LENGTH} bytes"
        ));
    }
    compile(text, ignore_case).map_err(|error| match error {
        regex::Error::Syntax(report) => {
            let reason = report.rsplit("error: ").next().unwrap_or_default();
            format!(
                "invalid grep pattern '{text}': {reason}. It is a regular expression, so write a backslash before a literal ( [ {{ * + ? or \\"
            )
        }
        _ => format!("invalid grep pattern '{text}': it is too large; use lower repetition counts"),
    })
}

/// Translates a valid expression. Assertions are dropped, which only adds matches. No match
/// includes a line feed, so each lies within one entry. Returns `None` for rare syntax.
fn translate(pattern: &str) -> Option<String> {
    let mut encoded = String::new();
    let mut rest = pattern;
    let (mut depth, mut starts_branch) = (0, true);
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '(' if rest.starts_with("(?") => group_start(rest)?,
            '{' => rest.find('}')? + 1,
            '\\' if rest.starts_with(r"\b{") => return None,
            // The shortest valid prefix is the whole class or escape.
            '[' | '\\' => (2..=rest.len())
                .filter_map(|end| rest.get(..end))
                .filter(|token| first == '\\' || token.ends_with(']'))
                .find(|token| TextRegex::new(token).is_ok())?
                .len(),
            _ => first.len_utf8(),
        };
        // The regex crate looks for a word's first four letters, and every entry has "time".
        // Without its first letter, a word such as "timeout" is found twice as fast.
        if starts_branch
            && rest
                .get(..4)
                .is_some_and(|word| word.eq_ignore_ascii_case("time"))
        {
            rest = &rest[1..];
            continue;
        }

        let token = &rest[..length];
        rest = &rest[length..];
        depth += i32::from(first == '(' && !token.ends_with(')')) - i32::from(first == ')');
        starts_branch = (token == "|" && depth == 0) || (starts_branch && token == "(?i)");

        match token {
            // A message starts after a quote.
            "^" if encoded.is_empty() && !rest.starts_with(['*', '+', '?', '{']) => {
                encoded.push('"');
            }
            "^" | "$" | r"\A" | r"\z" | r"\b" | r"\B" | r"\<" | r"\>" => encoded.push_str("(?:)"),
            "\"" => encoded.push_str(r#"(?:\\")"#),
            "." => encoded.extend(["(?:", PLAIN, "|", ANY_ESCAPE, ")"]),
            _ if matches!(first, '[' | '\\' | '\0'..='\x1f') => {
                encoded.push_str(&character(token)?);
            }
            _ => encoded.push_str(token),
        }
    }
    Some(encoded)
}

/// Returns the length of `(?<name>`, `(?flags:` or `(?flags)`, unless a flag changes the syntax.
fn group_start(text: &str) -> Option<usize> {
    let end = text.find([':', ')', '>'])?;
    let is_known =
        text[end..].starts_with('>') || text[2..end].chars().all(|c| "ismU-".contains(c));
    is_known.then_some(end + 1)
}

/// Translates an expression that matches one character.
fn character(token: &str) -> Option<String> {
    let regex = TextRegex::new(token).ok()?;
    let mut escapes = Vec::new();
    for special in ('\0'..='\x1f').chain(['"', '\\']).map(String::from) {
        if regex.is_match(&special) {
            let quoted = serde_json::to_string(&special).ok()?;
            escapes.push(regex::escape(&quoted[1..quoted.len() - 1]));
        }
    }

    Some(match escapes.len() {
        0 => token.to_owned(),
        1..=5 => format!("(?:[{token}&&{PLAIN}]|{})", escapes.join("|")),
        _ => format!("(?:[{token}&&{PLAIN}]|{ANY_ESCAPE})"),
    })
}
