//! Sizes such as `512`, `64m` and `1.5 GiB`.

/// The factor between two units. As in Docker, the setting decides it: `MB` and `MiB` are equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Base {
    /// For log options.
    Decimal = 1000,
    /// For everything else.
    Binary = 1024,
}

/// Why a text is not a size.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SizeError {
    #[error("invalid number")]
    Number,
    #[error("invalid suffix: '{0}'")]
    Suffix(String),
    #[error("the size is too large")]
    TooLarge,
}

/// Parses a number, an optional space and an optional unit from `b` to `p` into bytes.
pub fn size(text: &str, base: Base) -> Result<u64, SizeError> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let (number, suffix) = text.split_at(text.rfind(is_numeric).map_or(0, |at| at + 1));
    if !number.chars().all(is_numeric) {
        return Err(SizeError::Number);
    }
    let float: f64 = number.parse().map_err(|_| SizeError::Number)?;

    let suffix = suffix
        .strip_prefix(' ')
        .unwrap_or(suffix)
        .to_ascii_lowercase();
    let unit = suffix
        .strip_suffix("ib")
        .or_else(|| suffix.strip_suffix('b'));
    let exponent = match unit.unwrap_or(&suffix) {
        "" => 0,
        "k" => 1,
        "m" => 2,
        "g" => 3,
        "t" => 4,
        "p" => 5,
        _ => return Err(SizeError::Suffix(suffix)),
    };
    let factor = (base as u64).pow(exponent);

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_precision_loss,
        clippy::cast_sign_loss,
        reason = "a fraction is multiplied as a float and truncated, as in Docker"
    )]
    let bytes = match number.parse::<u64>() {
        Ok(whole) => whole.checked_mul(factor),
        Err(_) => u64::try_from((float * factor as f64) as u128).ok(),
    };
    bytes.ok_or(SizeError::TooLarge)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_decides_what_a_unit_means() {
        for (text, binary, decimal) in [
            ("512", 512, 512),
            ("1.9b", 1, 1),
            (".5k", 512, 500),
            ("1.5m", 3 << 19, 1_500_000),
            ("2 MB", 2 << 20, 2_000_000),
            ("3GiB", 3 << 30, 3_000_000_000),
            ("1p", 1 << 50, 1_000_000_000_000_000),
            ("18446744073709551615", u64::MAX, u64::MAX),
        ] {
            assert_eq!(size(text, Base::Binary), Ok(binary), "{text}");
            assert_eq!(size(text, Base::Decimal), Ok(decimal), "{text}");
        }
    }

    #[test]
    fn errors_name_the_invalid_part() {
        let error = |text| size(text, Base::Binary).unwrap_err();
        for text in ["", "m", ".", "-1", "+1", " 1", "1e3", "1.2.3", "inf"] {
            assert_eq!(error(text), SizeError::Number, "{text}");
        }
        for text in ["18446744073709551616", "16384p", "16384.5p"] {
            assert_eq!(error(text), SizeError::TooLarge, "{text}");
        }
        assert_eq!(error("1Mi"), SizeError::Suffix("mi".to_owned()));
    }
}
