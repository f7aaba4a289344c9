//! Go's notation of floating-point numbers.

/// Formats a number with the fewest digits, as Go does. Powers of ten below -4, and from `limit` on, get an exponent.
pub fn go_float(value: f64, limit: i32) -> String {
    let scientific = format!("{value:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let power: i32 = exponent.parse().unwrap_or(0);
    if (-4..limit).contains(&power) {
        return value.to_string();
    }
    format!("{mantissa}e{power:+03}")
}
