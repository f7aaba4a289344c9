//! Path normalization and prefix matching.

use std::borrow::Cow;

/// Decodes unreserved characters and resolves dot segments (RFC 3986, section 6.2.2).
///
/// Returns `None` for a relative path, an invalid escape or an encoded NUL.
pub(crate) fn normalize(path: &str) -> Option<Cow<'_, str>> {
    let relative = path.strip_prefix('/')?;
    let bytes = path.as_bytes();
    if !bytes.contains(&b'%') && !bytes.windows(2).any(|pair| pair == b"/.") {
        return Some(Cow::Borrowed(path));
    }
    let unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    let mut normal = Vec::with_capacity(path.len());
    let mut ends_with_dots = false;
    for segment in relative.split('/') {
        let segment = decode(segment, unreserved)?;
        ends_with_dots = matches!(&segment[..], b"." | b"..");
        if segment == b".." {
            normal.truncate(normal.iter().rposition(|&byte| byte == b'/').unwrap_or(0));
        } else if !ends_with_dots {
            normal.push(b'/');
            normal.extend(segment);
        }
    }
    if ends_with_dots {
        normal.push(b'/');
    }
    String::from_utf8(normal).ok().map(Cow::Owned)
}

/// Decodes the escapes of the bytes that `wanted` selects, and keeps the others.
/// `percent-encoding` would decode all of them, and would accept a malformed escape.
fn decode(text: &str, wanted: fn(u8) -> bool) -> Option<Vec<u8>> {
    let mut decoded = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&first, tail)) = rest.split_first() {
        rest = tail;
        if first != b'%' {
            decoded.push(first);
            continue;
        }
        let (&[high, low], tail) = rest.split_first_chunk()?;
        rest = tail;
        let value = char::from(high).to_digit(16)? * 16 + char::from(low).to_digit(16)?;
        match u8::try_from(value).ok()? {
            0 => return None,
            byte if wanted(byte) => decoded.push(byte),
            _ => decoded.extend([b'%', high, low]),
        }
    }
    Some(decoded)
}

/// Returns whether `path` starts with the whole segments of `prefix`, which has no trailing slash.
pub(crate) fn has_prefix(path: &[u8], prefix: &[u8]) -> bool {
    matches!(path.strip_prefix(prefix), Some([] | [b'/', ..]))
}

/// Returns a normalized path as the most lenient server would read it. Such a server decodes all
/// escapes, accepts backslashes, merges slashes, and ignores case and `;parameters`.
///
/// Returns `None` if servers could disagree on the segments, as for `/a/..%2Fb` or `/a/..;/b`.
pub(crate) fn lenient(path: &str) -> Option<Vec<u8>> {
    let is_separator = |byte: &u8| matches!(byte, b'/' | b'\\');
    let mut result = Vec::with_capacity(path.len());
    for segment in path.split('/') {
        let segment = decode(segment, |_| true)?;
        let end = segment.iter().position(|&byte| byte == b';');
        let (names, parameters) = segment.split_at(end.unwrap_or(segment.len()));
        if parameters.iter().any(is_separator) {
            return None;
        }
        for name in names.split(is_separator) {
            match name {
                b"" => {}
                b"." | b".." => return None,
                _ => {
                    result.push(b'/');
                    result.extend(name.iter().map(u8::to_ascii_lowercase));
                }
            }
        }
    }
    Some(result)
}

/// Returns whether a lenient server could find dot segments in a normalized path.
pub(crate) fn hides_dot_segments(path: &str) -> bool {
    path.bytes().any(|byte| matches!(byte, b'%' | b'\\' | b';'))
        && path.contains("..")
        && lenient(path).is_none()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn normalizes_examples() {
        for (path, expected) in [
            ("/", Some("/")),
            ("/a/b/../c/./d", Some("/a/c/d")),
            ("/a/%2e%2E/b", Some("/b")),
            ("/../..", Some("/")),
            ("/a/b/..", Some("/a/")),
            ("/%61%2Fb%20//.c", Some("/a%2Fb%20//.c")),
            ("/%252e", Some("/%252e")),
            ("/%2%65", None),
            ("/a%", None),
            ("/a%00", None),
            ("a", None),
        ] {
            assert_eq!(normalize(path).as_deref(), expected, "{path}");
        }
    }

    #[test]
    fn prefixes_match_whole_segments() {
        assert!(has_prefix(b"/api", b"/api") && has_prefix(b"/api/", b"/api"));
        assert!(has_prefix(b"/", b"") && !has_prefix(b"/apis", b"/api"));
    }

    fn paths() -> impl Strategy<Value = String> {
        let pieces = vec![
            "/", "/", "/", ".", "..", "%2e", "%2E", "%2f", "%5C", "\\", ";", "a", "A", "%61",
            "%25", "b", "é",
        ];
        prop::collection::vec(prop::sample::select(pieces), 0..10)
            .prop_map(|pieces| format!("/{}", pieces.concat()))
    }

    /// The segments that a model server reads, with one kind of leniency for each bit of `quirks`.
    fn segments_on_server(path: &str, quirks: u8) -> Vec<String> {
        let has = |bit: u8| quirks & (1 << bit) != 0;
        let mut path = path.replace("%2e", ".").replace("%2E", ".");
        path = path.replace("%61", "a");
        if has(0) {
            let names = path.split('/').map(|name| name.split(';').next().unwrap());
            path = names.collect::<Vec<_>>().join("/");
        }
        if has(1) {
            path = path.replace("%2f", "/").replace("%5C", "\\");
        }
        if has(2) {
            path = path.replace('\\', "/");
        }
        if has(3) {
            path = path.to_lowercase();
        }
        let mut segments = Vec::new();
        for name in path.split('/').skip(1) {
            match name {
                ".." => drop(segments.pop()),
                "." => {}
                "" if has(4) => {}
                _ => segments.push(name.to_owned()),
            }
        }
        segments
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn normalization_is_idempotent_and_keeps_the_meaning(path in paths()) {
            let normal = normalize(&path).unwrap();
            prop_assert_eq!(&normalize(&normal).unwrap(), &normal);
            prop_assert!(normal.split('/').all(|name| name != "." && name != ".."));
            let meaning = |path| segments_on_server(path, 0).join("/");
            let (before, after) = (meaning(&path), meaning(&normal));
            prop_assert_eq!(before.trim_end_matches('/'), after.trim_end_matches('/'));
        }

        #[test]
        fn no_server_enters_or_leaves_a_prefix_unnoticed(path in paths()) {
            let normal = normalize(&path).unwrap();
            for quirks in 0..32 {
                let inside = segments_on_server(&normal, quirks).first().is_some_and(|s| s == "a");
                if inside {
                    prop_assert!(lenient(&normal).is_none_or(|path| has_prefix(&path, b"/a")));
                } else if has_prefix(normal.as_bytes(), b"/a") {
                    prop_assert!(hides_dot_segments(&normal));
                }
            }
        }
    }
}
