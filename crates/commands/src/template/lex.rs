//! Splits a template into tokens.

use serde_json::Value;

use super::TemplateError;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Token {
    Text(String),
    /// `{{`
    Open,
    /// `}}`
    Close,
    /// A bare word: a function or a keyword.
    Word(String),
    /// `$` or `$name`.
    Variable(String),
    /// `.name`. A preceding space distinguishes an argument from a field chain.
    Field {
        name: String,
        spaced: bool,
    },
    Dot,
    /// A string or a number.
    Literal(Value),
    Left,
    Right,
    Pipe,
    Comma,
    Declare,
    Assign,
}

#[derive(Debug, Clone)]
pub(super) struct Spanned {
    pub(super) token: Token,
    pub(super) line: usize,
}

pub(super) fn lex(text: &str) -> Result<Vec<Spanned>, TemplateError> {
    let mut lexer = Lexer {
        rest: text,
        line: 1,
        tokens: Vec::new(),
    };
    lexer.text()?;
    Ok(lexer.tokens)
}

struct Lexer<'a> {
    rest: &'a str,
    line: usize,
    tokens: Vec<Spanned>,
}

impl Lexer<'_> {
    fn push(&mut self, token: Token) {
        self.tokens.push(Spanned {
            token,
            line: self.line,
        });
    }

    fn error(&self, message: impl Into<String>) -> TemplateError {
        TemplateError::Parse {
            line: self.line,
            message: message.into(),
        }
    }

    fn skip(&mut self, bytes: usize) {
        let (skipped, rest) = self.rest.split_at(bytes);
        self.line += skipped.matches('\n').count();
        self.rest = rest;
    }

    fn text(&mut self) -> Result<(), TemplateError> {
        let mut trim_next = false;
        loop {
            let end = self.rest.find("{{").unwrap_or(self.rest.len());
            let mut text = &self.rest[..end];
            if trim_next {
                text = text.trim_start();
            }
            let after = self.rest.get(end + 2..).unwrap_or("");
            let trims = after.starts_with('-') && after[1..].starts_with(char::is_whitespace);
            if trims {
                text = text.trim_end();
            }
            if !text.is_empty() {
                let text = text.to_owned();
                self.push(Token::Text(text));
            }
            if end == self.rest.len() {
                return Ok(());
            }
            self.skip(end + 2 + usize::from(trims));
            trim_next = self.action()?;
        }
    }

    /// Reads one action. Returns whether its end trims the following text.
    fn action(&mut self) -> Result<bool, TemplateError> {
        if self.rest.trim_start().starts_with("/*") {
            return self.comment();
        }
        self.push(Token::Open);
        let mut spaced = true;
        loop {
            let trimmed = self.rest.trim_start();
            spaced |= trimmed.len() < self.rest.len();
            self.skip(self.rest.len() - trimmed.len());
            if spaced && self.rest.starts_with("-}}") {
                self.push(Token::Close);
                self.skip(3);
                return Ok(true);
            }
            if self.rest.starts_with("}}") {
                self.push(Token::Close);
                self.skip(2);
                return Ok(false);
            }
            let Some(first) = self.rest.chars().next() else {
                return Err(self.error("unclosed action"));
            };
            let (token, length) = self.token(first, spaced)?;
            self.push(token);
            self.skip(length);
            spaced = false;
        }
    }

    fn comment(&mut self) -> Result<bool, TemplateError> {
        let Some(end) = self.rest.find("*/") else {
            return Err(self.error("unclosed comment"));
        };
        self.skip(end + 2);
        for (close, trims) in [("}}", false), (" -}}", true)] {
            if self.rest.starts_with(close) {
                self.skip(close.len());
                return Ok(trims);
            }
        }
        Err(self.error("comment ends before closing delimiter"))
    }

    /// Returns the token that starts with `first`, and its length in bytes.
    fn token(&self, first: char, spaced: bool) -> Result<(Token, usize), TemplateError> {
        let after = &self.rest[first.len_utf8()..];
        let name = word(after);
        Ok(match first {
            '(' => (Token::Left, 1),
            ')' => (Token::Right, 1),
            '|' => (Token::Pipe, 1),
            ',' => (Token::Comma, 1),
            '=' => (Token::Assign, 1),
            ':' if after.starts_with('=') => (Token::Declare, 2),
            '"' | '\'' => self.quoted(first)?,
            '`' => match after.split_once('`') {
                Some((raw, _)) => (Token::Literal(raw.into()), raw.len() + 2),
                None => return Err(self.error("unterminated raw quoted string")),
            },
            '$' => (Token::Variable(format!("${name}")), name.len() + 1),
            '.' if name.is_empty() => (Token::Dot, 1),
            '.' if !name.starts_with(|c: char| c.is_ascii_digit()) => {
                let (name, length) = (name.to_owned(), name.len() + 1);
                (Token::Field { name, spaced }, length)
            }
            '0'..='9' | '+' | '-' | '.' => self.number()?,
            c if c.is_alphabetic() || c == '_' => {
                let word = word(self.rest);
                (Token::Word(word.to_owned()), word.len())
            }
            c => {
                return Err(self.error(format!(
                    "unrecognized character in action: U+{:04X} '{c}'",
                    u32::from(c)
                )));
            }
        })
    }

    fn number(&self) -> Result<(Token, usize), TemplateError> {
        let sign = usize::from(self.rest.starts_with(['+', '-']));
        let mut end = sign;
        let mut last = ' ';
        for c in self.rest[sign..].chars() {
            let exponent = matches!(last, 'e' | 'E') && matches!(c, '+' | '-');
            if !(c.is_ascii_alphanumeric() || c == '.' || c == '_' || exponent) {
                break;
            }
            end += c.len_utf8();
            last = c;
        }
        let text = &self.rest[..end];
        let number = match (
            crate::opts::int(&text.replace('_', "")),
            text.parse::<f64>(),
        ) {
            (Ok(int), _) => int.into(),
            (_, Ok(float)) if float.is_finite() => float.into(),
            _ => return Err(self.error(format!("bad number syntax: {text:?}"))),
        };
        Ok((Token::Literal(number), end))
    }

    fn quoted(&self, quote: char) -> Result<(Token, usize), TemplateError> {
        let unterminated = if quote == '"' {
            "unterminated quoted string"
        } else {
            "unterminated character constant"
        };
        let mut value = String::new();
        let mut chars = self.rest.char_indices().skip(1);
        while let Some((at, c)) = chars.next() {
            match c {
                c if c == quote => {
                    let mut all = value.chars();
                    let literal = match (quote, all.next(), all.next()) {
                        ('"', ..) => value.into(),
                        (_, Some(c), None) => u32::from(c).into(),
                        _ => return Err(self.error("malformed character constant")),
                    };
                    return Ok((Token::Literal(literal), at + 1));
                }
                '\n' => break,
                '\\' => {
                    let Some((_, escape)) = chars.next() else {
                        break;
                    };
                    let c = unescape(escape, chars.by_ref().map(|(_, c)| c));
                    value.push(c.ok_or_else(|| self.error("invalid syntax"))?);
                }
                c => value.push(c),
            }
        }
        Err(self.error(unterminated))
    }
}

/// Resolves the character after a backslash. A numeric escape takes its digits from `rest`.
fn unescape(escape: char, rest: impl Iterator<Item = char>) -> Option<char> {
    let digits = match escape {
        'n' => return Some('\n'),
        't' => return Some('\t'),
        'r' => return Some('\r'),
        '\\' | '"' | '\'' => return Some(escape),
        'x' => 2,
        'u' => 4,
        'U' => 8,
        _ => return None,
    };
    let hex: String = rest.take(digits).collect();
    let code = u32::from_str_radix(&hex, 16).ok();
    char::from_u32(code.filter(|_| !hex.starts_with('+'))?)
}

/// Returns the identifier at the start of `text`, which may be empty.
fn word(text: &str) -> &str {
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_');
    &text[..end.unwrap_or(text.len())]
}
