//! Patterns for names of files: those of `COPY` and of `.dockerignore`.

/// A pattern with `*`, `?`, `[a-z]` and a backslash before what has no meaning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern(Vec<Token>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    Byte(u8),
    /// Any one, but for a slash.
    One,
    /// Any number, but for slashes.
    Some,
    /// Any number.
    All,
    /// Whole directories, or none.
    Directories,
    Class {
        ranges: Vec<(u8, u8)>,
        is_negated: bool,
    },
}

/// A pattern that does not end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("syntax error in pattern {0:?}: a [ needs its ], and a \\ something behind it")]
pub struct PatternError(String);

impl Pattern {
    /// Of a path. `**` stands for any number of directories.
    pub fn of_path(text: &str) -> Result<Self, PatternError> {
        let (mut tokens, bytes) = (Vec::new(), text.as_bytes());
        let wrong = || PatternError(text.to_owned());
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
        Ok(Self(tokens))
    }

    /// Of any text: `*` stands for slashes, too.
    pub(crate) fn of_text(text: &str) -> Self {
        let mut bytes = text.bytes();
        let mut tokens = Vec::new();
        while let Some(byte) = bytes.next() {
            tokens.push(match byte {
                b'*' => Token::All,
                b'?' => Token::One,
                b'\\' => Token::Byte(bytes.next().unwrap_or(b'\\')),
                byte => Token::Byte(byte),
            });
        }
        Self(tokens)
    }

    /// Whether there is anything to match, so that the text is no plain name.
    pub fn is_wild(&self) -> bool {
        !self.0.iter().all(|token| matches!(token, Token::Byte(_)))
    }

    /// Takes time for the length of the text times that of the pattern, whatever they are.
    pub fn matches(&self, text: &[u8]) -> bool {
        // Most names differ from most patterns in the plain bytes at either end.
        let (mut tokens, mut text) = (&self.0[..], text);
        while let [Token::Byte(byte), rest @ ..] = tokens {
            let Some(shorter) = text.strip_prefix(&[*byte]) else {
                return false;
            };
            (tokens, text) = (rest, shorter);
        }
        while let [rest @ .., Token::Byte(byte)] = tokens {
            let Some(shorter) = text.strip_suffix(&[*byte]) else {
                return false;
            };
            (tokens, text) = (rest, shorter);
        }
        // For each position, whether the tokens so far can end there.
        let mut ends = vec![false; text.len() + 1];
        let mut next = ends.clone();
        ends[0] = true;
        for token in tokens {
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
        }
        ends[text.len()]
    }

    /// Whether a path below this directory could match. In doubt it could.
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

/// What a `.dockerignore` leaves out.
#[derive(Debug, Clone, Default)]
pub struct Ignored {
    rules: Vec<(Pattern, bool)>,
    lines: Vec<String>,
}

impl Ignored {
    /// Of the file's text. A line that begins with `!` takes back what came before it.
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
            ignored.rules.push((Pattern::of_path(&path)?, is_kept));
            let mark = if is_kept { "!" } else { "" };
            ignored.lines.push(format!("{mark}{path}"));
        }
        Ok(ignored)
    }

    /// The rules as a client of ours reads them.
    pub fn lines(&self) -> &[String] {
        &self.lines
    }

    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Whether something is left out, itself or with a directory around it.
    pub fn has(&self, path: &[u8]) -> bool {
        let ends = (1..=path.len()).filter(|end| path.get(*end).is_none_or(|byte| *byte == b'/'));
        let around = ends.map(|end| &path[..end]);
        let mut is_ignored = false;
        for (pattern, is_kept) in &self.rules {
            if *is_kept == is_ignored && around.clone().any(|path| pattern.matches(path)) {
                is_ignored = !is_kept;
            }
        }
        is_ignored
    }

    /// Whether something below a directory that is left out may be taken back.
    pub fn may_keep_below(&self, directory: &[u8]) -> bool {
        let mut rules = self.rules.iter();
        rules.any(|(pattern, is_kept)| *is_kept && pattern.may_match_below(directory))
    }
}

/// A path without `.`, `..` and slashes that mean nothing; from the root it is the same path.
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
        assert_eq!(Pattern::of_path("[a"), Err(PatternError("[a".into())));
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

    proptest! {
        #[test]
        fn a_text_matches_itself(text in "[a-z*?\\[\\]/.-]{0,20}") {
            let quoted: String = text.chars().flat_map(|c| ['\\', c]).collect();
            prop_assert!(matches(&quoted, &text));
            let _ = Pattern::of_path(&text).map(|pattern| pattern.matches(text.as_bytes()));
        }
    }
}
