//! Quotes words for a POSIX shell.

/// Like [`quote`], for a command that a user reads.
pub fn quote_if_needed(word: &str) -> String {
    let is_plain = word
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-_.:/=@".contains(c));
    if is_plain {
        word.to_owned()
    } else {
        quote(word)
    }
}

/// Quotes a word for a POSIX shell.
pub fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}
