//! Conversions of file names, which need not be UTF-8.

/// Encodes a path for the index as one character per byte, because names need not be UTF-8.
pub(crate) fn to_text(path: &[u8]) -> String {
    path.iter().map(|&byte| char::from(byte)).collect()
}

pub(crate) fn from_text(text: &str) -> Vec<u8> {
    let bytes = text.chars().map(u8::try_from);
    bytes.map(Result::unwrap_or_default).collect()
}

/// Decodes percent escapes such as `%20`. A malformed escape is left unchanged.
pub(crate) fn percent_decode(name: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut rest = name;
    while let Some((&byte, after)) = rest.split_first() {
        let code = after.get(..2).filter(|_| byte == b'%');
        let code =
            code.and_then(|code| u8::from_str_radix(std::str::from_utf8(code).ok()?, 16).ok());
        out.push(code.unwrap_or(byte));
        rest = if code.is_some() { &after[2..] } else { after };
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_in_the_index_are_as_they_were() {
        let all: Vec<u8> = (1..=255).collect();
        assert_eq!(from_text(&to_text(&all)), all);
        assert_eq!(to_text(b"a/b"), "a/b");
    }
}
