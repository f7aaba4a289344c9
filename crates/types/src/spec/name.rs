//! The names of services and networks, which containers look up, and the names of stacks.

use std::collections::BTreeMap;

/// Docker's label on the objects of a stack.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";

/// Returns the stack of the object that has these labels.
pub fn stack_of(labels: &BTreeMap<String, String>) -> Option<&str> {
    labels.get(STACK_LABEL).map(String::as_str)
}

/// Why a name is invalid, in Docker's words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("meta: name must be provided")]
    Empty,
    #[error("name must be 63 characters or fewer")]
    TooLong,
    #[error(
        "name must be valid as a DNS name component: letters, digits, '-' and '_', and a letter or digit at both ends"
    )]
    Characters,
}

/// `^[a-zA-Z0-9](?:[-_]*[A-Za-z0-9]+)*$`, at most 63 characters.
pub fn check_name(name: &str) -> Result<(), NameError> {
    let is_end = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    let is_inner = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    let bytes = name.as_bytes();
    if bytes.is_empty() {
        Err(NameError::Empty)
    } else if bytes.len() > 63 {
        Err(NameError::TooLong)
    } else if is_end(bytes.first()) && is_end(bytes.last()) && bytes.iter().all(is_inner) {
        Ok(())
    } else {
        Err(NameError::Characters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_labels_of_dns_or_say_why_they_are_not() {
        for good in ["a", "A-b__1", "0", &"x".repeat(63)] {
            assert_eq!(check_name(good), Ok(()), "{good}");
        }
        for (bad, why) in [
            ("", NameError::Empty),
            (&*"x".repeat(64), NameError::TooLong),
            ("a.b", NameError::Characters),
            ("-a", NameError::Characters),
            ("a_", NameError::Characters),
            ("ü", NameError::Characters),
        ] {
            assert_eq!(check_name(bad), Err(why), "{bad}");
        }
    }
}
