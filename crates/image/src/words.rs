//! Expands variables and quotes in Dockerfile instructions, by the rules of Docker's shell-like
//! syntax.

mod glob;

use std::sync::atomic::{AtomicUsize, Ordering};

pub use shoal_image_name::dockerfile::abbreviated;

use self::glob::Glob;

/// The maximum nesting depth of `${a:-${b:-…}}`.
const DEPTH_MAX: usize = 64;
/// Bytes that variables may add to one word or here-document.
const INSERTED_MAX: usize = 1 << 20;
/// Bytes that one [`Expander`] may produce in total.
const PRODUCED_MAX: usize = 32 << 20;
/// Character comparisons that the patterns of one [`Expander`] may take in total.
const COMPARISONS_MAX: usize = 5_000_000;

/// A word could not be expanded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to process \"{word}\": {problem}")]
pub struct WordError {
    word: String,
    problem: Problem,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum Problem {
    #[error("unexpected end of statement while looking for matching {0}")]
    Unclosed(char),
    #[error("unexpected end of statement while looking for matching {0}-quote")]
    UnclosedQuote(&'static str),
    #[error("syntax error: bad substitution")]
    BadSubstitution,
    #[error("syntax error: missing '}}'")]
    MissingBrace,
    #[error("unsupported modifier ({0}) in substitution")]
    Modifier(String),
    /// The name and the message of `${name?message}`.
    #[error("{0}: {1}")]
    Required(String, String),
    #[error("variables are nested deeper than the limit of {DEPTH_MAX} levels")]
    TooDeep,
    #[error("its variables expand to more than the limit of {} MiB", INSERTED_MAX >> 20)]
    TooLong,
    #[error(transparent)]
    TooMuchText(#[from] TooMuchText),
    #[error(
        "patterns in variables take more than the limit of {COMPARISONS_MAX} comparisons: use simpler patterns or shorter values"
    )]
    TooManyComparisons,
}

/// An [`Expander`] has produced too much text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the Dockerfile expands to more than the limit of {} MiB: use fewer or smaller variables and stages",
    PRODUCED_MAX >> 20
)]
pub struct TooMuchText;

/// Returns the value of a variable, or `None` if it is not set.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Expands a single word. See [`Expander::word`].
pub fn expand(text: &str, escape: char, lookup: Lookup<'_>) -> Result<String, WordError> {
    Expander::new(escape).word(text, lookup)
}

/// Expands the words of one Dockerfile, and limits the memory and time that they take together.
#[derive(Debug)]
pub struct Expander {
    escape: char,
    produced: AtomicUsize,
    comparisons: AtomicUsize,
}

impl Expander {
    pub fn new(escape: char) -> Self {
        Self {
            escape,
            produced: AtomicUsize::new(0),
            comparisons: AtomicUsize::new(0),
        }
    }

    /// Replaces variables and removes quotes.
    pub fn word(&self, text: &str, lookup: Lookup<'_>) -> Result<String, WordError> {
        Reader::new(self, text, lookup).all(None)
    }

    /// Replaces variables in a text in which quotes have no meaning.
    pub fn text(&self, text: &str, lookup: Lookup<'_>) -> Result<String, WordError> {
        let mut reader = Reader::new(self, text, lookup);
        reader.has_quotes = false;
        reader.all(None)
    }

    /// Like [`Self::word`], but splits at unquoted whitespace, also in the values of variables.
    pub fn list(&self, text: &str, lookup: Lookup<'_>) -> Result<Vec<String>, WordError> {
        let mut words = Words::default();
        Reader::new(self, text, lookup).all(Some(&mut words))?;
        Ok(words.finish())
    }

    /// Counts text that the caller generates or copies against the limit.
    pub fn charge(&self, bytes: usize) -> Result<(), TooMuchText> {
        if self.produced.fetch_add(bytes, Ordering::Relaxed) + bytes > PRODUCED_MAX {
            return Err(TooMuchText);
        }
        Ok(())
    }

    fn charge_comparisons(&self, count: usize) -> Result<(), Problem> {
        if self.comparisons.fetch_add(count, Ordering::Relaxed) + count > COMPARISONS_MAX {
            return Err(Problem::TooManyComparisons);
        }
        Ok(())
    }
}

/// Splits a line into words, keeping their quotes.
pub fn raw_words(line: &str, escape: char) -> Vec<String> {
    let mut words = Vec::new();
    let (mut word, mut quote) = (String::new(), None);
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match quote {
            None if c.is_whitespace() => {
                if !word.is_empty() {
                    words.push(std::mem::take(&mut word));
                }
                continue;
            }
            None if matches!(c, '"' | '\'') => quote = Some(c),
            Some(end) if c == end => quote = None,
            _ => {}
        }
        word.push(c);
        if c == escape && quote != Some('\'') {
            word.extend(chars.next());
        }
    }
    if !word.is_empty() {
        words.push(word);
    }
    words
}

#[derive(Default)]
struct Words {
    done: Vec<String>,
    word: Option<String>,
}

impl Words {
    /// Appends quoted text: whitespace is part of the word, and the word may be empty.
    fn quoted(&mut self, text: &str) {
        self.word.get_or_insert_default().push_str(text);
    }

    fn plain(&mut self, text: &str) {
        for c in text.chars() {
            if c.is_whitespace() {
                self.done.extend(self.word.take());
            } else {
                self.word.get_or_insert_default().push(c);
            }
        }
    }

    fn finish(mut self) -> Vec<String> {
        self.done.extend(self.word.take());
        self.done
    }
}

struct Reader<'a> {
    expander: &'a Expander,
    text: &'a str,
    /// Byte offset of the next character.
    at: usize,
    lookup: Lookup<'a>,
    /// Whether quotes are interpreted.
    has_quotes: bool,
    /// Number of open `${`.
    depth: usize,
    /// Bytes that variables have added so far.
    inserted: usize,
}

impl<'a> Reader<'a> {
    fn new(expander: &'a Expander, text: &'a str, lookup: Lookup<'a>) -> Self {
        Self {
            expander,
            text,
            at: 0,
            lookup,
            has_quotes: true,
            depth: 0,
            inserted: 0,
        }
    }

    fn all(mut self, words: Option<&mut Words>) -> Result<String, WordError> {
        self.until(None, words).map_err(|problem| WordError {
            word: abbreviated(self.text),
            problem,
        })
    }

    fn peek(&self) -> Option<char> {
        self.text[self.at..].chars().next()
    }

    fn next(&mut self) -> Option<char> {
        let next = self.peek();
        self.at += next.map_or(0, char::len_utf8);
        next
    }

    fn insert(&mut self, bytes: usize) -> Result<(), Problem> {
        self.inserted += bytes;
        self.expander.charge(bytes)?;
        if self.inserted > INSERTED_MAX {
            return Err(Problem::TooLong);
        }
        Ok(())
    }

    fn value(&mut self, name: &str) -> Result<Option<String>, Problem> {
        let value = (self.lookup)(name);
        self.insert(value.as_ref().map_or(0, String::len))?;
        Ok(value)
    }

    /// Reads up to `end`, or to the end of the text if it is `None`.
    fn until(
        &mut self,
        end: Option<char>,
        mut words: Option<&mut Words>,
    ) -> Result<String, Problem> {
        let mut out = String::new();
        while let Some(c) = self.next() {
            let (start, mut is_quoted) = (out.len(), true);
            match c {
                c if Some(c) == end => return Ok(out),
                '\'' if self.has_quotes => out.push_str(&self.single_quoted()?),
                '"' if self.has_quotes => out.push_str(&self.double_quoted()?),
                '$' => {
                    is_quoted = false;
                    out.push_str(&self.variable()?);
                }
                c if c == self.expander.escape => match self.next() {
                    Some(next) => out.push(next),
                    // A trailing escape character is ignored.
                    None => break,
                },
                c => {
                    is_quoted = false;
                    out.push(c);
                }
            }
            match &mut words {
                Some(words) if is_quoted => words.quoted(&out[start..]),
                Some(words) => words.plain(&out[start..]),
                None => {}
            }
        }
        match end {
            Some(end) => Err(Problem::Unclosed(end)),
            None => Ok(out),
        }
    }

    fn single_quoted(&mut self) -> Result<String, Problem> {
        let mut out = String::new();
        loop {
            match self.next() {
                Some('\'') => return Ok(out),
                Some(c) => out.push(c),
                None => return Err(Problem::UnclosedQuote("single")),
            }
        }
    }

    fn double_quoted(&mut self) -> Result<String, Problem> {
        let mut out = String::new();
        loop {
            match self.next() {
                Some('"') => return Ok(out),
                Some('$') => out.push_str(&self.variable()?),
                Some(c) if c == self.expander.escape => match self.peek() {
                    Some(next) if next == '"' || next == '$' || next == c => {
                        self.at += 1;
                        out.push(next);
                    }
                    _ => out.push(c),
                },
                Some(c) => out.push(c),
                None => return Err(Problem::UnclosedQuote("double")),
            }
        }
    }

    /// Expands the text after a dollar sign.
    fn variable(&mut self) -> Result<String, Problem> {
        if self.peek() != Some('{') {
            let name = self.name();
            if name.is_empty() {
                return Ok("$".to_owned());
            }
            return Ok(self.value(name)?.unwrap_or_default());
        }
        self.at += 1;
        if self.depth == DEPTH_MAX {
            return Err(Problem::TooDeep);
        }
        self.depth += 1;
        let value = self.braced();
        self.depth -= 1;
        value
    }

    /// Expands the text after `${`.
    fn braced(&mut self) -> Result<String, Problem> {
        let name = self.name();
        if name.is_empty() {
            return Err(Problem::BadSubstitution);
        }
        let value = self.value(name)?;
        let Some(modifier) = self.next() else {
            return Err(Problem::MissingBrace);
        };
        match modifier {
            '}' => Ok(value.unwrap_or_default()),
            ':' => {
                let modifier = self.next();
                let value = value.filter(|value| !value.is_empty());
                self.default(name, modifier, value, "is not allowed to be empty")
            }
            '-' | '+' | '?' => {
                self.default(name, Some(modifier), value, "is not allowed to be unset")
            }
            '#' | '%' => {
                let longest = self.peek() == Some(modifier);
                self.at += usize::from(longest);
                let pattern = self.until(Some('}'), None)?;
                let value = value.unwrap_or_default();
                self.trim(&value, &pattern, modifier == '#', longest)
            }
            '/' => {
                let all = self.peek() == Some('/');
                self.at += usize::from(all);
                let pattern = self.until(Some('/'), None)?;
                let new = self.until(Some('}'), None)?;
                self.replace(&value.unwrap_or_default(), &pattern, &new, all)
            }
            other => Err(Problem::Modifier(other.into())),
        }
    }

    fn default(
        &mut self,
        name: &str,
        modifier: Option<char>,
        value: Option<String>,
        complaint: &str,
    ) -> Result<String, Problem> {
        let Some(modifier @ ('-' | '+' | '?')) = modifier else {
            let modifier = modifier.map_or_else(String::new, String::from);
            return Err(Problem::Modifier(modifier));
        };
        let word = self.until(Some('}'), None)?;
        match (modifier, value) {
            ('-' | '?', Some(value)) => Ok(value),
            ('-', None) | ('+', Some(_)) => Ok(word),
            ('?', None) if word.is_empty() => {
                Err(Problem::Required(name.to_owned(), complaint.to_owned()))
            }
            ('?', None) => Err(Problem::Required(name.to_owned(), word)),
            _ => Ok(String::new()),
        }
    }

    /// Reads a variable name: letters, digits and underscores; only digits; or one special shell
    /// parameter.
    fn name(&mut self) -> &'a str {
        let start = self.at;
        let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        match self.peek() {
            Some(c) if c.is_ascii_digit() => {
                while self.peek().is_some_and(|c| c.is_ascii_digit()) {
                    self.at += 1;
                }
            }
            Some(c) if is_word(c) => {
                while self.peek().is_some_and(is_word) {
                    self.at += 1;
                }
            }
            Some('@' | '*' | '#' | '?' | '-' | '$' | '!') => self.at += 1,
            _ => {}
        }
        &self.text[start..self.at]
    }

    /// Removes the prefix or suffix that a pattern matches.
    fn trim(
        &self,
        value: &str,
        pattern: &str,
        is_prefix: bool,
        longest: bool,
    ) -> Result<String, Problem> {
        let charge = |count| self.expander.charge_comparisons(count);
        let mut glob = Glob::new(pattern);
        let rest = if is_prefix {
            let length = glob.prefix(value.chars(), longest, &charge)?;
            &value[length.unwrap_or(0)..]
        } else {
            glob.reverse();
            let length = glob.prefix(value.chars().rev(), longest, &charge)?;
            &value[..value.len() - length.unwrap_or(0)]
        };
        Ok(rest.to_owned())
    }

    fn replace(
        &mut self,
        value: &str,
        pattern: &str,
        new: &str,
        all: bool,
    ) -> Result<String, Problem> {
        let expander = self.expander;
        let charge = |count| expander.charge_comparisons(count);
        let (glob, mut out, mut rest) = (Glob::new(pattern), String::new(), value);
        while let Some(first) = rest.chars().next() {
            let Some(length @ 1..) = glob.prefix(rest.chars(), true, &charge)? else {
                out.push(first);
                rest = &rest[first.len_utf8()..];
                continue;
            };
            self.insert(new.len())?;
            out.push_str(new);
            rest = &rest[length..];
            if !all {
                break;
            }
        }
        Ok(out + rest)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn lookup(name: &str) -> Option<String> {
        let known = [
            ("a", "1"),
            ("empty", ""),
            ("path", "/x/y.tar.gz"),
            ("two", "b  c"),
        ];
        let found = known.into_iter().find(|(key, _)| *key == name);
        found.map(|(_, value)| value.to_owned())
    }

    #[test]
    fn expanding_variables_in_plain_text_preserves_quotes() {
        let lookup = |name: &str| (name == "a").then(|| "1".to_owned());
        let text = Expander::new('\\')
            .text("{\"it's\": \"$a\"} \\$a", &lookup)
            .unwrap();
        assert_eq!(text, "{\"it's\": \"1\"} $a");
    }

    #[test]
    fn dockerfile_variable_expansion_follows_shell_rules() {
        for (text, expected) in [
            ("$a-${a}b$none.", "1-1b."),
            ("'$a' \"$a\" \\$a", "$a 1 $a"),
            ("\"a\\\"\\$\\x\"", "a\"$\\x"),
            ("${none:-d$a}${empty:-e}${empty-e}", "d1e"),
            ("${a:+yes}${empty:+no}${empty+set}${none+no}", "yesset"),
            (
                "${path##*/} ${path#*/} ${path%.*} ${path%%.*}",
                "y.tar.gz x/y.tar.gz /x/y.tar /x/y",
            ),
            ("${path/y/z} ${path//./_}", "/x/z.tar.gz /x/y_tar_gz"),
            ("${path//\\//_}", "_x_y.tar.gz"),
            (
                "${path#?x} ${path%none} ${path/*./é}",
                "/y.tar.gz /x/y.tar.gz égz",
            ),
            ("5$ 100%", "5$ 100%"),
            ("end\\", "end"),
        ] {
            assert_eq!(
                expand(text, '\\', &lookup).as_deref(),
                Ok(expected),
                "{text}"
            );
        }
    }

    #[test]
    fn variable_expansion_errors_describe_the_problem() {
        for (text, expected) in [
            ("${", "bad substitution"),
            ("${a", "missing '}'"),
            ("${a:x}", "unsupported modifier (x) in substitution"),
            ("${none:?is needed}", "none: is needed"),
            ("'a", "matching single-quote"),
        ] {
            let error = expand(text, '\\', &lookup).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn text_is_split_into_words_at_unquoted_whitespace() {
        let list = |text| Expander::new('\\').list(text, &lookup).unwrap();
        assert_eq!(
            list("$two \"$two\" '' x\\ y$a"),
            ["b", "c", "b  c", "", "x y1"]
        );
    }

    #[test]
    fn variable_expansion_fails_on_overly_large_or_complex_input() {
        let lookup = |name: &str| (name == "a").then(|| "a".repeat(100_000));
        let nested = |depth| format!("{}x{}", "\"${b:-".repeat(depth), "}\"".repeat(depth));
        assert_eq!(expand(&nested(DEPTH_MAX), '\\', &lookup).unwrap(), "x");
        assert_eq!(expand("${a##*a}${a%%a*}", '\\', &lookup).unwrap(), "");
        for (text, limit) in [
            (nested(10_000), "64 levels"),
            ("$a".repeat(11), "1 MiB"),
            ("${a//a/$a}".to_owned(), "1 MiB"),
            ("${a//*b/c}".to_owned(), "5000000 comparisons"),
        ] {
            let error = expand(&text, '\\', &lookup).unwrap_err().to_string();
            assert!(error.contains(limit) && error.len() < 400, "{error}");
        }
        let expander = Expander::new('\\');
        let error = (0..400).find_map(|_| expander.word("$a", &lookup).err());
        assert!(error.unwrap().to_string().contains("32 MiB"));
    }

    proptest! {
        #[test]
        fn variable_expansion_does_not_panic_on_arbitrary_text(text in "[${}a:#%/'\"\\\\*? +-]{0,24}") {
            let _ = Expander::new('\\').list(&text, &lookup);
        }
    }
}
