//! File name patterns for `COPY` and `.dockerignore`.

/// The maximum length of a pattern in bytes, as in `PATH_MAX`.
const LENGTH_MAX: usize = 4096;
/// The maximum number of patterns in a `.dockerignore`.
const RULES_MAX: usize = 10_000;

/// A pattern with `*`, `?`, `[a-z]` and backslash escapes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern(Vec<Token>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    Byte(u8),
    /// Any byte except a slash.
    One,
    /// Any sequence of bytes without a slash.
    Some,
    /// Any sequence of bytes.
    All,
    /// Zero or more whole directories.
    Directories,
    Class {
        ranges: Vec<(u8, u8)>,
        is_negated: bool,
    },
}

/// A pattern or a list of patterns cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("syntax error in pattern {0:?}: unclosed [ or trailing \\")]
    Syntax(String),
    #[error("a path or pattern is longer than the limit of {LENGTH_MAX} bytes")]
    TooLong,
    #[error("there are more patterns than the limit of {RULES_MAX}")]
    TooMany,
}

impl Pattern {
    /// Parses a path pattern. `**` matches any number of directories.
    pub fn of_path(text: &str) -> Result<Self, PatternError> {
        if text.len() > LENGTH_MAX {
            return Err(PatternError::TooLong);
        }
        let (mut tokens, bytes) = (Vec::new(), text.as_bytes());
        let wrong = || PatternError::Syntax(text.to_owned());
        let mut at = 0;
        while let Some(&byte) = bytes.get(at) {
            at += 1;
            tokens.push(match byte {
                b'*' if bytes.get(at) == Some(&b'*') => {
                    at += 1;
                    if bytes.get(at) == Some(&b'/') {
                        at += 1;
                        Token::Directories
                    } else {
                        Token::All
                    }
                }
                b'*' => Token::Some,
                b'?' => Token::One,
                b'[' => class(bytes, &mut at).ok_or_else(wrong)?,
                b'\\' => {
                    at += 1;
                    Token::Byte(*bytes.get(at - 1).ok_or_else(wrong)?)
                }
                byte => Token::Byte(byte),
            });
        }
        // A repeated wildcard matches nothing more, but costs time.
        tokens.dedup_by(|token, before| {
            matches!(
                (&*before, &*token),
                (Token::All, Token::All | Token::Some | Token::Directories)
                    | (Token::Directories, Token::Directories)
            )
        });
        Ok(Self(tokens))
    }

    /// Whether the pattern contains a wildcard.
    pub fn is_wild(&self) -> bool {
        !self.0.iter().all(|token| matches!(token, Token::Byte(_)))
    }

    /// Takes time proportional to the length of the text times the length of the pattern, for any
    /// input.
    pub fn matches(&self, text: &[u8]) -> bool {
        self.may_match(text) && self.prefixes(text)[text.len()]
    }

    /// Whether the path or one of its parent directories matches.
    fn matches_or_contains(&self, path: &[u8], ends: &[usize]) -> bool {
        if !ends.iter().any(|end| self.may_match(&path[..*end])) {
            return false;
        }
        let matching = self.prefixes(path);
        ends.iter().any(|end| matching[*end])
    }

    /// A fast check: most names differ from most patterns in the literal bytes at either end.
    fn may_match(&self, text: &[u8]) -> bool {
        let (mut tokens, mut text) = (&self.0[..], text);
        while let [Token::Byte(byte), rest @ ..] = tokens {
            match text {
                [first, shorter @ ..] if first == byte => (tokens, text) = (rest, shorter),
                _ => return false,
            }
        }
        while let [rest @ .., Token::Byte(byte)] = tokens {
            match text {
                [shorter @ .., last] if last == byte => (tokens, text) = (rest, shorter),
                _ => return false,
            }
        }
        text.is_empty() || !tokens.is_empty()
    }

    /// For each length, whether the prefix of that length matches.
    fn prefixes(&self, text: &[u8]) -> Vec<bool> {
        let mut ends = vec![false; text.len() + 1];
        let mut next = ends.clone();
        ends[0] = true;
        for token in &self.0 {
            let mut open = false;
            for at in 0..=text.len() {
                let before = at.checked_sub(1).map(|before| text[before]);
                match token {
                    Token::Some | Token::All => {
                        let passes = *token == Token::All || before != Some(b'/');
                        open = open && passes || ends[at];
                        next[at] = open;
                    }
                    Token::Directories => {
                        next[at] = ends[at] || open && before == Some(b'/');
                        open = open || ends[at];
                    }
                    _ => {
                        next[at] = before.is_some_and(|byte| ends[at - 1] && token.takes(byte));
                    }
                }
            }
            std::mem::swap(&mut ends, &mut next);
            if !ends.contains(&true) {
                break;
            }
        }
        ends
    }

    /// Whether a path below this directory could match. May return false positives.
    fn may_match_below(&self, directory: &[u8]) -> bool {
        let mut tokens = self.0.iter();
        for byte in directory.iter().chain(b"/") {
            match tokens.next() {
                Some(Token::Byte(own)) if own == byte => {}
                Some(Token::Byte(_)) | None => return false,
                Some(_) => return true,
            }
        }
        true
    }
}

impl Token {
    fn takes(&self, byte: u8) -> bool {
        match self {
            Self::Byte(wanted) => *wanted == byte,
            Self::Class { ranges, is_negated } => {
                let is_in = ranges
                    .iter()
                    .any(|(from, to)| (*from..=*to).contains(&byte));
                byte != b'/' && is_in != *is_negated
            }
            _ => byte != b'/',
        }
    }
}

fn class(bytes: &[u8], at: &mut usize) -> Option<Token> {
    let mut next = || {
        let byte = bytes.get(*at).copied();
        *at += 1;
        byte
    };
    let mut byte = next()?;
    let is_negated = byte == b'^';
    if is_negated {
        byte = next()?;
    }
    let mut ranges: Vec<(u8, u8)> = Vec::new();
    while byte != b']' || ranges.is_empty() {
        if byte == b'\\' {
            byte = next()?;
        }
        let from = byte;
        byte = next()?;
        let mut to = from;
        if byte == b'-' {
            to = next()?;
            if to == b'\\' {
                to = next()?;
            }
            byte = next()?;
        }
        ranges.push((from, to));
    }
    Some(Token::Class { ranges, is_negated })
}

/// The rules of a `.dockerignore`.
#[derive(Debug, Clone, Default)]
pub struct Ignored {
    rules: Vec<(Pattern, bool)>,
    lines: Vec<String>,
}

impl Ignored {
    /// Parses the file's text. A line that begins with `!` makes an exception to earlier lines.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        Self::of(lines)
    }

    pub fn of<'a>(lines: impl IntoIterator<Item = &'a str>) -> Result<Self, PatternError> {
        let mut ignored = Self::default();
        for line in lines {
            let line = line.trim();
            let (line, is_kept) = match line.strip_prefix('!') {
                Some(line) => (line.trim(), true),
                None => (line, false),
            };
            let path = clean(line);
            if line.is_empty() || path.is_empty() {
                continue;
            }
            if ignored.rules.len() == RULES_MAX {
                return Err(PatternError::TooMany);
            }
            ignored.rules.push((Pattern::of_path(&path)?, is_kept));
            let mark = if is_kept { "!" } else { "" };
            ignored.lines.push(format!("{mark}{path}"));
        }
        Ok(ignored)
    }

    /// Returns the rules in the form that Shoal's client reads.
    pub fn lines(&self) -> &[String] {
        &self.lines
    }

    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Whether a path is excluded, directly or through a parent directory.
    pub fn has(&self, path: &[u8]) -> bool {
        if self.rules.is_empty() {
            return false;
        }
        let ends = (1..=path.len()).filter(|end| path.get(*end).is_none_or(|byte| *byte == b'/'));
        let ends: Vec<usize> = ends.collect();
        let mut is_ignored = false;
        for (pattern, is_kept) in &self.rules {
            if *is_kept == is_ignored && pattern.matches_or_contains(path, &ends) {
                is_ignored = !is_kept;
            }
        }
        is_ignored
    }

    /// Whether an exception may include a path below an excluded directory.
    pub fn may_keep_below(&self, directory: &[u8]) -> bool {
        let mut rules = self.rules.iter();
        rules.any(|(pattern, is_kept)| *is_kept && pattern.may_match_below(directory))
    }
}

/// Removes `.`, `..` and redundant slashes from a path. A leading slash is ignored.
pub fn clean(path: &str) -> String {
    let mut names: Vec<&str> = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => {
                names.pop();
            }
            name => names.push(name),
        }
    }
    names.join("/")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn matches(pattern: &str, path: &str) -> bool {
        Pattern::of_path(pattern).unwrap().matches(path.as_bytes())
    }

    #[test]
    fn patterns_are_dockers() {
        for (pattern, path, expected) in [
            ("a*c", "abbc", true),
            ("a*c", "ab/c", false),
            ("*", "", true),
            ("a?c", "a/c", false),
            ("[a-c]x[^d]", "bxe", true),
            ("[a-c]x[^d]", "bxd", false),
            ("[]a]", "]", true),
            ("\\*", "*", true),
            ("\\*", "x", false),
            ("**/a", "a", true),
            ("**/a", "b/c/a", true),
            ("**/a", "ba", false),
            ("b/**/a", "b/a", true),
            ("b/**", "b/c/d", true),
            ("b/**", "b", false),
            ("**/*.go", "x/y.go", true),
        ] {
            assert_eq!(matches(pattern, path), expected, "{pattern} {path}");
        }
        assert_eq!(
            Pattern::of_path("[a"),
            Err(PatternError::Syntax("[a".into()))
        );
        assert!(Pattern::of_path("a\\").is_err());
    }

    #[test]
    fn the_last_line_that_matches_decides() {
        let text = "# all\n*\n!src\n src/*.tmp \n\n!/src/./keep.tmp\n./\n";
        let ignored = Ignored::parse(text).unwrap();
        let has = |path: &str| ignored.has(path.as_bytes());
        assert!(has("README") && has("src/a.tmp") && has("docs/src"));
        assert!(!has("src") && !has("src/a/b") && !has("src/keep.tmp"));
        assert_eq!(ignored.lines(), ["*", "!src", "src/*.tmp", "!src/keep.tmp"]);
        assert!(ignored.may_keep_below(b"src") && !ignored.may_keep_below(b"docs"));
        let anywhere = Ignored::parse("docs\n!**/keep\n").unwrap();
        assert!(anywhere.may_keep_below(b"docs/a"));
    }

    #[test]
    fn lists_have_limits_and_repeated_wildcards_cost_nothing() {
        let parse = |text: String| Ignored::parse(&text);
        assert_eq!(parse("*a".repeat(3000)).err(), Some(PatternError::TooLong));
        assert_eq!(
            parse("a\n".repeat(10_001)).err(),
            Some(PatternError::TooMany)
        );
        assert_eq!(Pattern::of_path(&"**/".repeat(1000)).unwrap().0.len(), 1);
        let (stars, deep) = ("**a".repeat(100) + "*b*", "a/".repeat(2000) + "a");
        assert!(!parse(stars).unwrap().has(deep.as_bytes()));
    }

    proptest! {
        #[test]
        fn a_text_matches_itself(text in "[a-z*?\\[\\]/.-]{0,20}") {
            let quoted: String = text.chars().flat_map(|c| ['\\', c]).collect();
            prop_assert!(matches(&quoted, &text));
            let _ = Pattern::of_path(&text).map(|pattern| pattern.matches(text.as_bytes()));
        }
    }
}
