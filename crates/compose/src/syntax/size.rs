//! Amounts of memory (`64m`, as go-units `RAMInBytes` parses it) and of CPUs (`0.5`).

use std::str::FromStr;

use shoal_types::units::{self, Base, SizeError};

use super::SIZE;
use super::{BadValue, split_sign};

/// A number of bytes. Units are always powers of 1024: `64m`, `64MB` and `64MiB` are the same.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Bytes(pub i64);

/// Billionths of a CPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NanoCpus(pub i64);

impl FromStr for Bytes {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<Self, BadValue> {
        if text == "-1" {
            return Ok(Self(-1));
        }

        match units::size(text, Base::Binary) {
            Ok(bytes) => Ok(Self(i64::try_from(bytes).unwrap_or(i64::MAX))),
            Err(SizeError::TooLarge) => Ok(Self(i64::MAX)),
            Err(SizeError::Number) => Err(BadValue::new(format!("invalid size: '{text}'"))),
            Err(error @ SizeError::Suffix(_)) => Err(BadValue::new(format!("{error}{SIZE}"))),
        }
    }
}

impl FromStr for NanoCpus {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<Self, BadValue> {
        let invalid = || {
            BadValue::new(format!(
                "failed to parse {text} as a rational number: must be a number, such as 0.5"
            ))
        };
        let number = |text: &str| -> Option<(i128, u32)> {
            let (sign, digits) = split_sign(text);
            let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
            let all = format!("{whole}{fraction}");
            if all.is_empty() || all.len() > 24 || !all.bytes().all(|b| b.is_ascii_digit()) {
                return None;
            }
            let value: i128 = all.parse().ok()?;
            let places = u32::try_from(fraction.len()).ok()?;
            Some((sign * value, places))
        };
        let (numerator, denominator) = if let Some((above, below)) = text.split_once('/') {
            match (number(above), number(below)) {
                (Some((above, 0)), Some((below, 0))) if below != 0 => (above, below),
                _ => return Err(invalid()),
            }
        } else {
            let (value, places) = number(text).ok_or_else(invalid)?;
            (value, 10_i128.pow(places))
        };

        let nano = numerator * 1_000_000_000;
        if nano % denominator != 0 {
            return Err(BadValue::new("value is too precise"));
        }
        i64::try_from(nano / denominator)
            .map(Self)
            .map_err(|_| invalid())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_binary() {
        let cases = [
            ("0", 0),
            ("64m", 64 << 20),
            ("64MB", 64 << 20),
            ("64 MiB", 64 << 20),
            ("1.5g", 3 << 29),
            ("512", 512),
            ("10b", 10),
        ];
        for (text, bytes) in cases {
            assert_eq!(text.parse(), Ok(Bytes(bytes)), "{text}");
        }
        let error = |text: &str| text.parse::<Bytes>().unwrap_err().to_string();
        assert_eq!(error("x"), "invalid size: 'x'");
        assert_eq!(error("1y"), format!("invalid suffix: 'y'{SIZE}"));
        assert_eq!(error(""), "invalid size: ''");
    }

    #[test]
    fn cpus_are_exact() {
        assert_eq!("0.5".parse(), Ok(NanoCpus(500_000_000)));
        assert_eq!("1/4".parse(), Ok(NanoCpus(250_000_000)));
        assert_eq!("2".parse(), Ok(NanoCpus(2_000_000_000)));
        assert_eq!(
            "x".parse::<NanoCpus>().unwrap_err().to_string(),
            "failed to parse x as a rational number: must be a number, such as 0.5"
        );
        assert_eq!(
            "0.0000000001".parse::<NanoCpus>().unwrap_err().to_string(),
            "value is too precise"
        );
        assert!("1/0".parse::<NanoCpus>().is_err());
    }

    #[test]
    fn a_suffix_outside_ascii_is_an_error() {
        assert!("5é".parse::<Bytes>().is_err());
    }
}
