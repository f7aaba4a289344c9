//! Makes untrusted text safe for a terminal. Characters that move the cursor, break a line or change the text direction are
//! shown as escapes, such as `\n` or `\x1b`.

use std::borrow::Cow;

use serde_json::Value;

/// Escapes all control characters, including line breaks.
pub fn one_line(text: &str) -> Cow<'_, str> {
    escape(text, |c| !is_special(c))
}

/// Escapes control characters, except line breaks and tabs.
pub fn lines(text: &str) -> Cow<'_, str> {
    escape(text, |c| matches!(c, '\n' | '\t') || !is_special(c))
}

/// Applies [`one_line`] to every string in `value`.
pub fn cells(value: &Value) -> Value {
    match value {
        Value::String(text) => Value::String(one_line(text).into_owned()),
        Value::Array(items) => Value::Array(items.iter().map(cells).collect()),
        Value::Object(fields) => fields
            .iter()
            .map(|(key, value)| (one_line(key).into_owned(), cells(value)))
            .collect(),
        other => other.clone(),
    }
}

fn is_special(c: char) -> bool {
    // Line and paragraph separators, and the marks that change the direction of what follows (Unicode TR 9).
    c.is_control() || matches!(c, '\u{2028}'..='\u{202E}' | '\u{2066}'..='\u{2069}')
}

fn escape(text: &str, is_plain: impl Fn(char) -> bool) -> Cow<'_, str> {
    if text.chars().all(&is_plain) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        match c {
            _ if is_plain(c) => escaped.push(c),
            '\n' => escaped.push_str("\\n"),
            '\t' => escaped.push_str("\\t"),
            '\r' => escaped.push_str("\\r"),
            c if u32::from(c) < 0x100 => escaped.push_str(&format!("\\x{:02x}", u32::from(c))),
            c => escaped.push_str(&format!("\\u{:04x}", u32::from(c))),
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_moves_no_cursor() {
        assert_eq!(one_line("a\x1b[2J\nb\tc\u{9b}"), "a\\x1b[2J\\nb\\tc\\x9b");
        assert_eq!(one_line("\u{202e}abc"), "\\u202eabc");
        assert_eq!(lines("a\n\tb\r"), "a\n\tb\\r");
        assert_eq!(one_line("Grüße, 日本 \\n"), "Grüße, 日本 \\n");
    }
}
