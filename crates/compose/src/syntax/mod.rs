//! The notations that Compose files share with Docker's flags, such as sizes and ports.

pub mod csv;
pub mod duration;
mod float;
pub mod port;
pub mod shell_words;
pub mod size;

pub use self::{
    duration::{GoDuration, PositiveDuration},
    float::go_float,
    shell_words::ShellWords,
    size::{Bytes, NanoCpus},
};

pub const PROTOCOL: &str = "\nThe protocols are tcp, udp and sctp";

pub const SIZE: &str = "\nWrite a size such as 512m, with the unit b, k, m, g or t";

/// An invalid flag value, with Docker's error message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadValue(String);

impl BadValue {
    pub fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

impl From<String> for BadValue {
    fn from(message: String) -> Self {
        Self(message)
    }
}

/// Converts a number with a unit to the plain number that the API uses.
macro_rules! into_i64 {
    ($($name:ident)*) => {$(
        impl From<$name> for i64 {
            fn from($name(value): $name) -> Self {
                Self::from(value)
            }
        }
    )*};
}
into_i64!(Bytes GoDuration NanoCpus PositiveDuration);

/// Returns the sign of a number as 1 or -1, and the text after the sign.
pub fn split_sign(text: &str) -> (i128, &str) {
    match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    }
}

/// Removes the brackets around an IPv6 address, if it has any.
pub fn without_brackets(ip: &str) -> &str {
    let inner = ip.strip_prefix('[').and_then(|ip| ip.strip_suffix(']'));
    inner.unwrap_or(ip)
}
