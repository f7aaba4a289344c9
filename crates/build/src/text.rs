//! Helpers for error messages and history entries.

/// Removes user names and passwords from the URLs in `text`.
pub fn without_login(text: &str) -> String {
    let mut parts = text.split("://");
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_end = |c: char| c.is_whitespace() || matches!(c, '/' | '?' | '#' | '"' | '\'');
        let end = part.find(is_end).unwrap_or(part.len());
        let login = part[..end].rfind('@').map_or(0, |at| at + 1);
        shown = shown + "://" + &part[login..];
    }
    shown
}

/// Returns a "did you mean" suffix for an error message, or an empty string.
pub(crate) fn hint<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> String {
    nearest(word, known).map_or_else(String::new, |word| format!(" (did you mean {word}?)"))
}

/// Returns the known word that is most similar to `word`, if any is close.
pub(crate) fn nearest<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let lower = word.to_ascii_lowercase();
    let distance = |other: &str| strsim::osa_distance(&lower, &other.to_ascii_lowercase());
    // Skip long words: the edit distance takes quadratic time, and a hint is optional.
    let is_close = |other: &&str| word.len() <= 128 && other.len().abs_diff(word.len()) <= 2;
    let candidates = known.take(1000).filter(is_close);
    let all = candidates.map(|other| (distance(other), other));
    // Allow at most two edits, which must affect less than half of the word.
    let near = all.filter(|(distance, _)| *distance <= 2 && distance * 2 < word.len());
    near.min().map(|(_, other)| other)
}
