//! Recognises the passwords and keys among variables.

const SECRET_WORDS: [&str; 9] = [
    "PASS", "PASSWORD", "PASSWD", "PWD", "PW", "SECRET", "TOKEN", "KEY", "SALT",
];
/// The endings of names that have one of those words, but are no secrets.
const ORDINARY_ENDINGS: [&str; 8] = [
    "BYPASS",
    "CACHE_KEY",
    "FOREIGN_KEY",
    "PARTITION_KEY",
    "PUBLIC_KEY",
    "PUBLISHABLE_KEY",
    "ROUTING_KEY",
    "SORT_KEY",
];
/// The last words of variables whose values look random, but are public.
const PUBLIC_WORDS: [&str; 12] = [
    "VERSION", "RELEASE", "COMMIT", "SHA", "TAG", "REVISION", "BUILD", "ID", "HOST", "NAME",
    "USER", "ENV",
];

pub(crate) fn is_secret_name(name: &str) -> bool {
    let name = name.to_uppercase();
    let ends_with = |words: &[&str]| words.iter().any(|word| name.ends_with(word));
    (ends_with(&SECRET_WORDS) && !ends_with(&ORDINARY_ENDINGS)) || name.contains("SECRET")
}

/// Returns the part of a variable's value that may be a secret.
pub(crate) fn secret_in<'a>(key: &str, value: &'a str, is_outside_file: bool) -> Option<&'a str> {
    if let Some((_, rest)) = value.split_once("://") {
        return Some(rest.rsplit_once('@')?.0.split_once(':')?.1);
    }

    let (is_named, key) = (is_secret_name(key), key.to_uppercase());
    let is_opaque = value.len() >= 12
        && !value.contains([' ', ',', '.'])
        && !PUBLIC_WORDS.iter().any(|word| key.ends_with(word));
    let is_setting =
        key.ends_with("_FILE") || ["true", "false", "yes", "no", "0", "1"].contains(&value);
    (!is_setting && (is_named || (is_outside_file && is_opaque && !value.starts_with('/'))))
        .then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_only_names_a_field_is_no_secret() {
        for name in ["API_KEY", "db_password", "SECRET_SORT_KEY"] {
            assert!(is_secret_name(name), "{name}");
        }
        for name in ["SORT_KEY", "QUEUE_ROUTING_KEY", "CACHE_BYPASS"] {
            assert!(!is_secret_name(name), "{name}");
        }
    }
}
