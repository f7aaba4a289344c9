//! Names the group of a request, such as `GET /orders/:id`.
//!
//! The names are stored and shown, so a segment is kept only if it looks like words. Everything
//! else may be a token or identify a person.

/// The group of all requests with the status 404, whose paths are mostly a scanner's guesses.
pub(crate) const NOT_FOUND: &str = "(not found)";
/// The group of the requests whose own groups were too many.
pub(crate) const OTHER: &str = "(other)";

const METHODS: [&str; 7] = ["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"];
const MAX_SEGMENTS: usize = 6;
const MAX_SEGMENT: usize = 48;
/// No further segment is added to a name of this length.
const MAX_NAME: usize = 100;

/// Replaces `name` with the name of the request's group.
pub(crate) fn group(method: &str, path: &str, status: u16, name: &mut String) {
    name.clear();
    if status == 404 {
        return name.push_str(NOT_FOUND);
    }

    name.push_str(if METHODS.contains(&method) {
        method
    } else {
        "OTHER"
    });
    name.push(' ');
    for (index, segment) in path.split('/').skip(1).enumerate() {
        name.push('/');
        if index == MAX_SEGMENTS || name.len() > MAX_NAME {
            return name.push('*');
        }
        if is_words(segment) {
            name.push_str(segment);
            continue;
        }

        name.push_str(":id");
        let extension = segment.rfind('.').map_or("", |dot| &segment[dot..]);
        let has_letter = extension.contains(|c: char| c.is_ascii_lowercase());
        if extension.len() <= 5
            && has_letter
            && !segment.contains(['@', '%'])
            && is_words(extension)
        {
            name.push_str(extension);
        }
    }
}

/// Returns the group that takes the requests of `name` when there are too many groups:
/// `GET /blog/*` for `GET /blog/2024/hello`.
pub(crate) fn parent(name: &str) -> String {
    match name.match_indices('/').nth(1) {
        Some((second, _)) => format!("{}/*", &name[..second]),
        None => OTHER.to_owned(),
    }
}

/// Accepts `user-settings`, `getUser`, `v2` and `index.html`.
fn is_words(segment: &str) -> bool {
    let bytes = segment.as_bytes();
    let (mut digits, mut capitals, mut consonants, mut word) = (0, 0, 0, 0);
    // The current word has begun with a capital, and has no vowel yet.
    let mut lacks_vowel = false;
    let mut previous = b'/';
    for &byte in bytes {
        match byte {
            b'-' | b'_' | b'.' => (consonants, word) = (0, 0),
            b'0'..=b'9' => (digits, consonants) = (digits + 1, 0),
            b'a' | b'e' | b'i' | b'o' | b'u' | b'y' => {
                (consonants, word, lacks_vowel) = (0, word + 1, false);
            }
            b'a'..=b'z' => (consonants, word) = (consonants + 1, word + 1),
            b'A'..=b'Z' if lacks_vowel || previous.is_ascii_uppercase() => return false,
            b'A'..=b'Z' => {
                (capitals, consonants, word) = (capitals + 1, consonants + 1, 1);
                lacks_vowel = !b"AEIOU".contains(&byte);
            }
            _ => return false,
        }
        if consonants > 5 || word > 16 {
            return false;
        }
        previous = byte;
    }

    let is_version = digits <= 2 && digits < bytes.len() && bytes.len() <= digits + 5;
    !lacks_vowel
        && bytes.len() <= MAX_SEGMENT
        && (digits == 0 || is_version)
        && capitals <= bytes.len() / 6 + 1
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    fn get(path: &str) -> String {
        let mut name = String::new();
        group("GET", path, 200, &mut name);
        name.replacen("GET ", "", 1)
    }

    #[test]
    fn words_are_kept() {
        for path in [
            "/",
            "/api/v2/user-settings/",
            "/.well-known/openid-configuration",
            "/oauth2/authorize",
            "/shop.Orders/GetOrderHistory",
            "/healthz",
            "/wp-json/wp/v2/posts",
        ] {
            assert_eq!(get(path), path);
        }
    }

    #[test]
    fn identifiers_and_addresses_are_replaced() {
        for (path, expected) in [
            ("/orders/7/items/12345", "/orders/:id/items/:id"),
            ("/u/3f2504e0-4f89-11d3-9a0c-0305e82c3301", "/u/:id"),
            ("/unsubscribe/ann@example.com", "/unsubscribe/:id"),
            ("/unsubscribe/ann%40example.com", "/unsubscribe/:id"),
            ("/hosts/192.0.2.1", "/hosts/:id"),
            ("/static/app.4f9c1b7e.js", "/static/:id.js"),
            ("/reset/Mg/c1x9ab-0f3a9d/", "/reset/:id/:id/"),
            ("/a/b/c/d/e/f/g/h", "/a/b/c/d/e/f/*"),
        ] {
            assert_eq!(get(path), expected);
        }
    }

    #[test]
    fn random_tokens_are_replaced() {
        let letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
        let mut random = StdRng::seed_from_u64(1);
        for alphabet in [
            "0123456789abcdef",
            "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567",
            "abcdefghijklmnopqrstuvwxyz",
            letters,
            &format!("{letters}0123456789"),
            &format!("{letters}0123456789-_"),
        ] {
            for _ in 0..1000 {
                let length = random.random_range(22..64);
                let mut pick = || alphabet.as_bytes()[random.random_range(0..alphabet.len())];
                let token: String = (0..length).map(|_| char::from(pick())).collect();
                assert_eq!(get(&format!("/invite/{token}")), "/invite/:id");
            }
        }
    }
}
