//! The names of services and networks, which containers look up, and the names of stacks.

use std::collections::BTreeMap;

/// Docker's label on the objects of a stack.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";

/// Docker's limit for the name of a service or network: the length of a DNS label.
pub const MAX_DNS_NAME: usize = 63;
/// The limit for a stack's name, and for the part of an object's name after `STACK_`.
pub const MAX_STACK_NAME: usize = 100;
pub(crate) const MAX_SCOPED_NAME: usize = 2 * MAX_STACK_NAME + 1;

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
        "the stack's name must be {MAX_STACK_NAME} characters or fewer: choose another with --project-name"
    )]
    StackTooLong,
    #[error("name must be {MAX_STACK_NAME} characters or fewer, not counting the stack's name")]
    TooLongInStack,
    #[error(
        "name must be valid as a DNS name component: letters, digits, '-' and '_', and a letter or digit at both ends"
    )]
    Characters,
}

/// `^[a-zA-Z0-9](?:[-_]*[A-Za-z0-9]+)*$`, at most 63 characters.
pub fn check_name(name: &str) -> Result<(), NameError> {
    check(name, MAX_DNS_NAME, NameError::TooLong)
}

pub fn check_stack_name(name: &str) -> Result<(), NameError> {
    check(name, MAX_STACK_NAME, NameError::StackTooLong)
}

/// Checks a name that refers to a service, which may belong to any stack.
pub fn check_reference(name: &str) -> Result<(), NameError> {
    check(name, MAX_SCOPED_NAME, NameError::TooLongInStack)
}

/// Checks the name of a service or network. `STACK_NAME` may be longer than a DNS label, because
/// the stack's containers look up `NAME`.
pub fn check_name_in(stack: Option<&str>, name: &str) -> Result<(), NameError> {
    match scoped_limit(stack, name) {
        Some(limit) if limit > MAX_SCOPED_NAME => Err(NameError::StackTooLong),
        Some(limit) => check(name, limit, NameError::TooLongInStack),
        None => check_name(name),
    }
}

/// Returns the limit for the length of `name`, if it starts with `STACK_`.
pub(crate) fn scoped_limit(stack: Option<&str>, name: &str) -> Option<usize> {
    let short = name.strip_prefix(stack?)?.strip_prefix('_')?;
    Some(name.len() - short.len() + MAX_STACK_NAME)
}

fn check(name: &str, limit: usize, too_long: NameError) -> Result<(), NameError> {
    let is_end = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    let is_inner = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    let bytes = name.as_bytes();
    if bytes.is_empty() {
        Err(NameError::Empty)
    } else if bytes.len() > limit {
        Err(too_long)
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

    #[test]
    fn a_stack_and_its_objects_have_separate_limits() {
        let check = |stack: usize, own: usize| {
            let stack = "s".repeat(stack);
            check_name_in(Some(&stack), &format!("{stack}_{}", "x".repeat(own)))
        };
        assert_eq!(check(100, 100), Ok(()));
        assert_eq!(check(101, 1), Err(NameError::StackTooLong));
        assert_eq!(check(1, 101), Err(NameError::TooLongInStack));
        assert_eq!(
            check_name_in(Some("x"), &"x".repeat(64)),
            Err(NameError::TooLong)
        );
    }
}
