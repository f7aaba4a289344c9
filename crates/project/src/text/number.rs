//! Parses numbers in Go's notation.

use shoal_compose::syntax::BadValue;

const NO_UINT: &str = "must be a non-negative integer";

pub const TOO_LARGE: &str = "is too large";

/// Splits an unsigned number in Go's notation into its digits and their radix.
pub fn digits(text: &str) -> Option<(&str, u32)> {
    let (digits, radix) = match text.as_bytes() {
        [b'0', b'x' | b'X', ..] => (&text[2..], 16),
        [b'0', b'b' | b'B', ..] => (&text[2..], 2),
        [b'0', b'o' | b'O', ..] => (&text[2..], 8),
        [b'0', _, ..] => (&text[1..], 8),
        _ => (text, 10),
    };
    let is_number = !digits.is_empty() && digits.chars().all(|c| c.is_digit(radix));
    is_number.then_some((digits, radix))
}

/// Unsigned number in Go's notation with base prefixes (`strconv.ParseUint(s, 0, 64)`).
pub fn uint(text: &str) -> Result<u64, BadValue> {
    let (digits, radix) = digits(text).ok_or_else(|| BadValue::new(NO_UINT))?;
    u64::from_str_radix(digits, radix).map_err(|_| BadValue::new(TOO_LARGE))
}
