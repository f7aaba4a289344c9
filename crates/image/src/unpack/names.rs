//! Conversions of file names, which need not be UTF-8.

/// Encodes a path for the index as one character per byte, because names need not be UTF-8.
pub(crate) fn to_text(path: &[u8]) -> String {
    path.iter().map(|&byte| char::from(byte)).collect()
}

pub(crate) fn from_text(text: &str) -> Vec<u8> {
    let bytes = text.chars().map(u8::try_from);
    bytes.map(Result::unwrap_or_default).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_with_non_utf8_bytes_survive_conversion_to_text_and_back() {
        let all: Vec<u8> = (1..=255).collect();
        assert_eq!(from_text(&to_text(&all)), all);
        assert_eq!(to_text(b"a/b"), "a/b");
    }
}
