//! Durations such as `300ms` and `1h30m`.
//!
//! Docker's settings use Go's notation and its error messages. Shoal's labels were released with
//! the notation of `jiff`, which also has `5 minutes` and `PT5M`.

use std::time::Duration;

use jiff::{SignedDuration, Span, SpanRelativeTo};

const UNITS: [(&str, i64); 10] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
    ("d", 24 * 3_600_000_000_000),
    ("w", 7 * 24 * 3_600_000_000_000),
];

/// Why a text is not a duration. The messages start like Go's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("time: invalid duration {0:?}")]
    Invalid(String),
    #[error("time: missing unit in duration {text:?}: give a unit, such as {text}s")]
    MissingUnit { text: String },
    #[error("time: unknown unit {unit:?} in duration {text:?}: the units are ms, s, m, h, d and w")]
    UnknownUnit { unit: String, text: String },
}

/// Parses the duration of a flag, a Compose file or a Dockerfile into nanoseconds. The notation is
/// that of Go's `time.ParseDuration`, plus the days and weeks that Compose accepts.
pub fn go_duration(text: &str) -> Result<i64, DurationError> {
    let invalid = || DurationError::Invalid(text.to_owned());
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    match rest {
        "" => return Err(invalid()),
        "0" => return Ok(0),
        _ => {}
    }

    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut total: i128 = 0;
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c)).unwrap_or(rest.len()));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
            return Err(invalid());
        }

        let (unit, next) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let scale = i128::from(nanos_per(unit, text)?);
        if whole.len() > 19 {
            return Err(invalid());
        }

        // Digits beyond the eighteenth are far below a nanosecond.
        let digits = &fraction[..fraction.len().min(18)];
        // Either side of the decimal point may be empty.
        let [whole, part] = [whole, digits].map(|digits| digits.parse::<i128>().unwrap_or(0));
        let places = u32::try_from(digits.len()).map_err(|_| invalid())?;
        total = total.saturating_add(whole * scale + part * scale / 10_i128.pow(places));
        rest = next;
    }

    let signed = if text.starts_with('-') { -total } else { total };
    i64::try_from(signed).map_err(|_| invalid())
}

/// Parses the duration of a label or a route option. The largest unit is the hour.
pub fn label_duration(text: &str) -> Option<Duration> {
    text.parse::<SignedDuration>().ok()?.try_into().ok()
}

/// Parses the interval of a schedule: a [`label_duration`] that may also have days and weeks.
pub fn interval(text: &str) -> Option<Duration> {
    let span: Span = text.parse().ok()?;
    let signed = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    signed.try_into().ok()
}

fn nanos_per(unit: &str, text: &str) -> Result<i64, DurationError> {
    match UNITS.iter().find(|(name, _)| *name == unit) {
        Some((_, nanos)) => Ok(*nanos),
        None if unit.is_empty() => Err(DurationError::MissingUnit {
            text: text.to_owned(),
        }),
        None => Err(DurationError::UnknownUnit {
            unit: unit.to_owned(),
            text: text.to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_notation_accepts_its_released_forms() {
        for (text, go, label, every) in [
            ("1h30m", Some(5400), Some(5400), Some(5400)),
            ("1.5m", Some(90), Some(90), Some(90)),
            ("1d", Some(86_400), None, Some(86_400)),
            ("5 minutes", None, Some(300), Some(300)),
            ("PT5M", None, Some(300), Some(300)),
            ("-2s", Some(-2), None, None),
            ("5", None, None, None),
        ] {
            let seconds = go_duration(text).map(|nanos| nanos / 1_000_000_000);
            assert_eq!(seconds.ok(), go, "{text}");
            assert_eq!(label_duration(text), label.map(Duration::from_secs));
            assert_eq!(interval(text), every.map(Duration::from_secs));
        }
    }

    #[test]
    fn a_sum_of_many_large_terms_is_an_error() {
        assert!(go_duration(&"9999999999999999999w".repeat(30_000)).is_err());
    }
}
