//! Time arguments for `logs`, `service logs` and `events`.

use jiff::Timestamp;

use crate::{
    error::{CliError, Result},
    opts::GoDuration,
};

/// Converts a date, a Unix time, or a duration before `now` to a Unix time. `flag` is named in errors.
pub(crate) fn point_in_time(text: &str, now: Timestamp, flag: &str) -> Result<String> {
    let seconds = |time: Timestamp| format!("{}.{:09}", time.as_second(), time.subsec_nanosecond());
    if text.is_empty() {
        return Ok(String::new());
    }
    if let Ok(GoDuration(nanos)) = text.parse() {
        let then = now.as_nanosecond() - i128::from(nanos);
        return Timestamp::from_nanosecond(then)
            .map(seconds)
            .map_err(|_| CliError::message(format!("invalid value for {flag:?}: {text}")));
    }
    if text.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
        return Ok(text.to_owned());
    }
    if let Ok(time) = text.parse::<Timestamp>() {
        return Ok(seconds(time));
    }
    // A time without a zone is local time.
    let local = text.parse::<jiff::civil::DateTime>().or_else(|_| {
        text.parse::<jiff::civil::Date>()
            .map(|date| date.at(0, 0, 0, 0))
    });
    let zoned = local
        .ok()
        .and_then(|time| time.to_zoned(jiff::tz::TimeZone::system()).ok());
    zoned
        .map(|zoned| seconds(zoned.timestamp()))
        .ok_or_else(|| {
            CliError::message(format!(
                "invalid value for {flag:?}: failed to parse value as time or duration: {text:?}"
            ))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_in_time_are_seconds_since_the_epoch() {
        let now: Timestamp = "2026-01-01T00:10:00.5Z".parse().unwrap();
        let at = |text: &str| point_in_time(text, now, "since").unwrap();
        assert_eq!(at(""), "");
        assert_eq!(at("10m"), "1767225600.500000000");
        assert_eq!(at("2026-01-01T00:00:00Z"), "1767225600.000000000");
        assert_eq!(at("1767225600"), "1767225600");
        assert!(point_in_time("yesterday-ish", now, "since").is_err());
    }
}
