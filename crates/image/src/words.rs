//! Variables and quotes in the words of instructions, by the rules of Docker's own shell-like language.

/// A word that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to process \"{word}\": {problem}")]
pub struct WordError {
    word: String,
    problem: String,
}

/// Gives the value of a variable; `None`: it is not set.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Replaces variables and takes the quotes away.
pub fn expand(text: &str, escape: char, lookup: Lookup<'_>) -> Result<String, WordError> {
    Ok(read(text, escape, lookup)?.whole)
}

/// Replaces variables in a text where quotes stand for themselves.
pub fn expand_text(text: &str, escape: char, lookup: Lookup<'_>) -> Result<String, WordError> {
    let mut reader = Reader::new(text, escape, lookup);
    reader.has_quotes = false;
    let whole = reader.until(None, &mut Words::default());
    whole.map_err(|problem| WordError {
        word: text.to_owned(),
        problem,
    })
}

/// The same for a list: what is not quoted is split at blanks, in values of variables too.
pub fn expand_list(text: &str, escape: char, lookup: Lookup<'_>) -> Result<Vec<String>, WordError> {
    Ok(read(text, escape, lookup)?.words)
}

/// The words of a line with their quotes.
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

struct Read {
    whole: String,
    words: Vec<String>,
}

fn read(text: &str, escape: char, lookup: Lookup<'_>) -> Result<Read, WordError> {
    let mut reader = Reader::new(text, escape, lookup);
    let mut words = Words::default();
    let whole = reader.until(None, &mut words);
    match whole {
        Ok(whole) => Ok(Read {
            whole,
            words: words.finish(),
        }),
        Err(problem) => Err(WordError {
            word: text.to_owned(),
            problem,
        }),
    }
}

#[derive(Default)]
struct Words {
    done: Vec<String>,
    word: Option<String>,
}

impl Words {
    /// Of a quoted text: blanks belong to the word, and it may be empty.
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
    chars: Vec<char>,
    at: usize,
    escape: char,
    lookup: Lookup<'a>,
    /// Quotes have a meaning.
    has_quotes: bool,
}

impl<'a> Reader<'a> {
    fn new(text: &str, escape: char, lookup: Lookup<'a>) -> Self {
        Self {
            chars: text.chars().collect(),
            at: 0,
            escape,
            lookup,
            has_quotes: true,
        }
    }

    fn peek(&self) -> Option<char> {
        self.chars.get(self.at).copied()
    }

    fn next(&mut self) -> Option<char> {
        let next = self.peek();
        self.at += usize::from(next.is_some());
        next
    }

    /// Reads up to `end` or, with `None`, all.
    fn until(&mut self, end: Option<char>, words: &mut Words) -> Result<String, String> {
        let mut out = String::new();
        while let Some(c) = self.next() {
            match c {
                c if Some(c) == end => return Ok(out),
                '\'' if self.has_quotes => {
                    let text = self.single_quoted()?;
                    words.quoted(&text);
                    out.push_str(&text);
                }
                '"' if self.has_quotes => {
                    let text = self.double_quoted()?;
                    words.quoted(&text);
                    out.push_str(&text);
                }
                '$' => {
                    let text = self.variable()?;
                    words.plain(&text);
                    out.push_str(&text);
                }
                c if c == self.escape => {
                    // At the end it means nothing.
                    if let Some(next) = self.next() {
                        words.quoted(next.encode_utf8(&mut [0; 4]));
                        out.push(next);
                    }
                }
                c => {
                    words.plain(c.encode_utf8(&mut [0; 4]));
                    out.push(c);
                }
            }
        }
        match end {
            Some(end) => Err(format!(
                "unexpected end of statement while looking for matching {end}"
            )),
            None => Ok(out),
        }
    }

    fn single_quoted(&mut self) -> Result<String, String> {
        let mut out = String::new();
        loop {
            match self.next() {
                Some('\'') => return Ok(out),
                Some(c) => out.push(c),
                None => {
                    let text =
                        "unexpected end of statement while looking for matching single-quote";
                    return Err(text.to_owned());
                }
            }
        }
    }

    fn double_quoted(&mut self) -> Result<String, String> {
        let mut out = String::new();
        loop {
            match self.next() {
                Some('"') => return Ok(out),
                Some('$') => out.push_str(&self.variable()?),
                Some(c) if c == self.escape => match self.peek() {
                    Some(next) if next == '"' || next == '$' || next == c => {
                        self.at += 1;
                        out.push(next);
                    }
                    _ => out.push(c),
                },
                Some(c) => out.push(c),
                None => {
                    let text =
                        "unexpected end of statement while looking for matching double-quote";
                    return Err(text.to_owned());
                }
            }
        }
    }

    /// What follows a dollar sign.
    fn variable(&mut self) -> Result<String, String> {
        if self.peek() != Some('{') {
            let name = self.name();
            if name.is_empty() {
                return Ok("$".to_owned());
            }
            return Ok((self.lookup)(&name).unwrap_or_default());
        }
        self.at += 1;
        let name = self.name();
        if name.is_empty() {
            return Err("syntax error: bad substitution".to_owned());
        }
        let value = (self.lookup)(&name);
        let Some(modifier) = self.next() else {
            return Err("syntax error: missing '}'".to_owned());
        };
        match modifier {
            '}' => Ok(value.unwrap_or_default()),
            ':' => {
                let modifier = self.next();
                let value = value.filter(|value| !value.is_empty());
                self.default(&name, modifier, value, "is not allowed to be empty")
            }
            '-' | '+' | '?' => {
                self.default(&name, Some(modifier), value, "is not allowed to be unset")
            }
            '#' | '%' => {
                let longest = self.peek() == Some(modifier);
                self.at += usize::from(longest);
                let pattern = self.until(Some('}'), &mut Words::default())?;
                let value = value.unwrap_or_default();
                Ok(cut(&value, &pattern, modifier == '#', longest).to_owned())
            }
            '/' => {
                let all = self.peek() == Some('/');
                self.at += usize::from(all);
                let pattern = self.until(Some('/'), &mut Words::default())?;
                let new = self.until(Some('}'), &mut Words::default())?;
                Ok(replace(&value.unwrap_or_default(), &pattern, &new, all))
            }
            other => Err(format!("unsupported modifier ({other}) in substitution")),
        }
    }

    fn default(
        &mut self,
        name: &str,
        modifier: Option<char>,
        value: Option<String>,
        complaint: &str,
    ) -> Result<String, String> {
        let Some(modifier @ ('-' | '+' | '?')) = modifier else {
            let modifier = modifier.map_or_else(String::new, String::from);
            return Err(format!("unsupported modifier ({modifier}) in substitution"));
        };
        let word = self.until(Some('}'), &mut Words::default())?;
        match (modifier, value) {
            ('-' | '?', Some(value)) => Ok(value),
            ('-', None) | ('+', Some(_)) => Ok(word),
            ('?', None) if word.is_empty() => Err(format!("{name}: {complaint}")),
            ('?', None) => Err(format!("{name}: {word}")),
            _ => Ok(String::new()),
        }
    }

    /// Letters, digits and underscores; or digits alone; or one character of the shell's own.
    fn name(&mut self) -> String {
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
        self.chars[start..self.at].iter().collect()
    }
}

/// Without the beginning or the end that a pattern matches.
fn cut<'a>(value: &'a str, pattern: &str, from_start: bool, longest: bool) -> &'a str {
    let ends = value.char_indices().map(|(at, _)| at).chain([value.len()]);
    let mut ends: Vec<usize> = ends.collect();
    // The first that matches is taken.
    if from_start == longest {
        ends.reverse();
    }
    for at in ends {
        let (before, after) = value.split_at(at);
        let (gone, left) = if from_start {
            (before, after)
        } else {
            (after, before)
        };
        if matches(pattern, gone) {
            return left;
        }
    }
    value
}

fn replace(value: &str, pattern: &str, new: &str, all: bool) -> String {
    let mut out = String::new();
    let mut rest = value;
    while !rest.is_empty() {
        let ends = rest.char_indices().map(|(at, _)| at).skip(1);
        let ends: Vec<usize> = ends.chain([rest.len()]).collect();
        let found = ends
            .into_iter()
            .rev()
            .find(|at| matches(pattern, &rest[..*at]));
        if let Some(end) = found {
            out.push_str(new);
            rest = &rest[end..];
            if !all {
                break;
            }
        } else {
            let next = rest.chars().next().map_or(0, char::len_utf8);
            out.push_str(&rest[..next]);
            rest = &rest[next..];
        }
    }
    out + rest
}

/// `*` and `?`; a backslash takes their meaning away.
fn matches(pattern: &str, text: &str) -> bool {
    crate::pattern::Pattern::of_text(pattern).matches(text.as_bytes())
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
    fn quotes_of_a_text_stay() {
        let lookup = |name: &str| (name == "a").then(|| "1".to_owned());
        let text = expand_text("{\"it's\": \"$a\"} \\$a", '\\', &lookup).unwrap();
        assert_eq!(text, "{\"it's\": \"1\"} $a");
    }

    #[test]
    fn variables_are_replaced() {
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
    fn errors_say_what_is_wrong() {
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
    fn lists_are_split_where_nothing_is_quoted() {
        let list = |text| expand_list(text, '\\', &lookup).unwrap();
        assert_eq!(
            list("$two \"$two\" '' x\\ y$a"),
            ["b", "c", "b  c", "", "x y1"]
        );
    }

    proptest! {
        #[test]
        fn no_text_makes_it_panic(text in "[${}a:#%/'\"\\\\*? +-]{0,24}") {
            let _ = expand_list(&text, '\\', &lookup);
        }
    }
}
