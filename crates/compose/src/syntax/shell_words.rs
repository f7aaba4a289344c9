//! Splits `--entrypoint` and `--args` into words like a shell (google/shlex), with quotes, escapes and comments.

use std::str::FromStr;

use super::BadValue;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShellWords(pub Vec<String>);

impl FromStr for ShellWords {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<Self, BadValue> {
        let unclosed = || BadValue::new("EOF found when expecting closing quote");
        let unfinished = || BadValue::new("EOF found after escape character");
        let mut words = Vec::new();
        let mut word: Option<String> = None;
        let mut chars = text.chars();
        while let Some(c) = chars.next() {
            match c {
                ' ' | '\t' | '\r' | '\n' => words.extend(word.take()),
                '#' if word.is_none() => {
                    // A comment runs to the end of the line.
                    chars.find(|c| *c == '\n');
                }
                '\\' => {
                    let escaped = chars.next().ok_or_else(unfinished)?;
                    word.get_or_insert_default().push(escaped);
                }
                quote @ ('\'' | '"') => {
                    let word = word.get_or_insert_default();
                    loop {
                        match chars.next().ok_or_else(unclosed)? {
                            c if c == quote => break,
                            '\\' if quote == '"' => word.push(chars.next().ok_or_else(unfinished)?),
                            c => word.push(c),
                        }
                    }
                }
                c => word.get_or_insert_default().push(c),
            }
        }
        words.extend(word);
        Ok(Self(words))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_split_as_in_a_shell() {
        let cases: [(&str, &[&str]); 6] = [
            ("a b  c", &["a", "b", "c"]),
            ("sh -c 'echo \"x y\"'", &["sh", "-c", "echo \"x y\""]),
            (r#"a "b \" c" d\ e"#, &["a", "b \" c", "d e"]),
            ("a '' b", &["a", "", "b"]),
            ("a # rest\nb", &["a", "b"]),
            ("", &[]),
        ];
        for (text, words) in cases {
            let ShellWords(split) = text.parse().unwrap();
            assert_eq!(split, words, "{text}");
        }
        assert_eq!(
            "'a".parse::<ShellWords>().unwrap_err().to_string(),
            "EOF found when expecting closing quote"
        );
        assert_eq!(
            "a\\".parse::<ShellWords>().unwrap_err().to_string(),
            "EOF found after escape character"
        );
    }
}
