//! Formats errors and logs for people.

use std::error::Error;

/// Joins an error and its causes into one line. A cause that the line already quotes is not repeated.
pub fn error_chain(error: &(impl Error + ?Sized)) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Removes the escape sequences that select colours.
#[must_use]
pub fn without_colors(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';' || c == ':');
        // GNU programs also clear the rest of the line after each colour.
        match rest.strip_prefix('m').or_else(|| part.strip_prefix('K')) {
            Some(rest) => plain.push_str(rest),
            None => plain.extend(["\x1b[", part]),
        }
    }
    plain
}

/// Removes the error numbers that Rust appends to OS errors: `No such file or directory (os error 2)`.
#[must_use]
pub fn without_error_numbers(text: &str) -> String {
    let mut parts = text.split(" (os error ");
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once(')') {
            Some((number, rest)) if number.bytes().all(|b| b.is_ascii_digit()) => {
                out.push_str(rest);
            }
            _ => {
                out.push_str(" (os error ");
                out.push_str(part);
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_has_each_cause_once() {
        #[derive(Debug, thiserror::Error)]
        enum Step {
            #[error("failed to start")]
            Start(#[source] Box<Self>),
            #[error("failed to read: {0}")]
            Read(#[source] std::io::Error),
        }
        let read = Step::Read(std::io::Error::other("bad disk"));
        let chain = error_chain(&Step::Start(Box::new(read)));
        assert_eq!(chain, "failed to start: failed to read: bad disk");
    }

    #[test]
    fn only_numbers_of_errors_are_taken_out() {
        let error = std::io::Error::from_raw_os_error(2).to_string();
        let text = format!("open /a: {error}: (os error x) and (os error 5)");
        assert_eq!(
            without_error_numbers(&text),
            "open /a: No such file or directory: (os error x) and"
        );
        assert_eq!(without_error_numbers("nothing"), "nothing");
        assert_eq!(without_error_numbers("cut (os error 5"), "cut (os error 5");
    }
}
