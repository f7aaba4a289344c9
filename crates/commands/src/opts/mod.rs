//! Parsers for flag values. Each one returns the validated value, or Docker's error message.

pub(crate) mod consent;
pub(crate) mod device;
pub(crate) mod filter;
pub(crate) mod format;
pub mod generic;
pub(crate) mod hazards;
pub(crate) mod isolation;
pub mod list;
pub(crate) mod mount;
pub(crate) mod network;
pub(crate) mod restart;
pub(crate) mod ulimit;
pub(crate) mod volume;

pub use shoal_compose::syntax::BadValue;
use shoal_compose::syntax::split_sign;
use shoal_project::text::number::{TOO_LARGE, digits};

pub(crate) use shoal_compose::syntax::{csv, duration, port, shell_words, size};

pub(crate) use consent::{Confirmation, Consent, Preview};
pub(crate) use device::Device;
pub use duration::GoDuration;
pub(crate) use duration::PositiveDuration;
pub(crate) use filter::{Filter, filters};
pub(crate) use format::{ListArgs, ObjectFormat, TableFormat};
pub(crate) use mount::Mount;
pub(crate) use network::NetworkAttachment;
pub(crate) use port::Ports;
pub(crate) use shell_words::ShellWords;
pub(crate) use shoal_project::model::file_reference::FileReference;
pub(crate) use shoal_project::model::route::RouteOption;
pub use size::Bytes;
pub(crate) use size::NanoCpus;
pub use ulimit::Ulimit;
pub(crate) use volume::Volume;

/// Overwrites `field` if its flag was given.
pub(crate) fn assign<T>(field: &mut T, flag: Option<impl Into<T>>) {
    if let Some(value) = flag {
        *field = value.into();
    }
}

const NO_INT: &str = "must be a whole number";

/// Signed number in Go's notation (`strconv.ParseInt(s, 0, 64)`).
pub(crate) fn int(text: &str) -> Result<i64, BadValue> {
    let (sign, rest) = split_sign(text);
    let (digits, radix) = digits(rest).ok_or_else(|| BadValue::new(NO_INT))?;
    let magnitude = u64::from_str_radix(digits, radix).map_err(|_| BadValue::new(TOO_LARGE))?;
    i64::try_from(sign * i128::from(magnitude)).map_err(|_| BadValue::new(TOO_LARGE))
}

/// Parses a ratio, which Docker stores as a 32-bit float.
pub(crate) fn float32(text: &str) -> Result<f32, BadValue> {
    text.parse()
        .map_err(|_| BadValue::new("must be a number, such as 0.5"))
}

/// A boolean in Go's notation (`strconv.ParseBool`).
pub fn boolean(text: &str) -> Result<bool, BadValue> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err(BadValue::new("must be true or false")),
    }
}

#[cfg(test)]
mod tests {
    use shoal_project::text::number::uint;

    use super::*;

    #[test]
    fn numbers_take_go_prefixes() {
        assert_eq!(uint("0x10"), Ok(16));
        assert_eq!(uint("010"), Ok(8));
        assert_eq!(uint("0"), Ok(0));
        assert_eq!(int("-5"), Ok(-5));
        assert_eq!(
            uint("-1").unwrap_err().to_string(),
            "must be a non-negative integer"
        );
        assert_eq!(
            uint("99999999999999999999").unwrap_err().to_string(),
            "is too large"
        );
        assert!(int("--5").is_err());
        assert_eq!(int("-9223372036854775808"), Ok(i64::MIN));
    }
}
