//! Recognises the passwords and keys among variables.

const SECRET_WORDS: [&str; 9] = [
    "PASS", "PASSWORD", "PASSWD", "PWD", "PW", "SECRET", "TOKEN", "KEY", "SALT",
];
/// The last words of variables whose values look random, but are public.
const PUBLIC_WORDS: [&str; 12] = [
    "VERSION", "RELEASE", "COMMIT", "SHA", "TAG", "REVISION", "BUILD", "ID", "HOST", "NAME",
    "USER", "ENV",
];

pub(crate) fn is_secret_name(name: &str) -> bool {
    let name = name.to_uppercase();
    SECRET_WORDS.iter().any(|word| name.ends_with(word)) || name.contains("SECRET")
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
