//! Durations in Go's notation (`time.ParseDuration`): `1h30m`, `300ms`, `-1.5h`; plus the days and weeks that Compose accepts.

use std::{fmt, str::FromStr};

use shoal_types::units;

use super::BadValue;

/// Nanoseconds, as Docker's API carries them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GoDuration(pub i64);

/// A non-negative duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PositiveDuration(pub GoDuration);

impl FromStr for GoDuration {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<Self, BadValue> {
        let nanos = units::go_duration(text).map_err(|error| error.to_string())?;
        Ok(Self(nanos))
    }
}

impl FromStr for PositiveDuration {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<Self, BadValue> {
        let duration: GoDuration = text.parse()?;
        if duration.0 < 0 {
            return Err(BadValue::new("duration cannot be negative"));
        }
        Ok(Self(duration))
    }
}

impl fmt::Display for GoDuration {
    /// Go's `Duration.String`: `2160h0m0s`, `1.5s`, `10ms`, `0s`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        let nanos = self.0.unsigned_abs();
        let decimal = |value: u64, scale: u64| {
            let digits = scale.ilog10() as usize;
            let fraction = format!("{:0digits$}", value % scale);
            let fraction = fraction.trim_end_matches('0');
            if scale == 1 || fraction.is_empty() {
                (value / scale).to_string()
            } else {
                format!("{}.{fraction}", value / scale)
            }
        };
        match nanos {
            0 => f.write_str("0s"),
            1..1_000 => write!(f, "{sign}{nanos}ns"),
            1_000..1_000_000 => write!(f, "{sign}{}µs", decimal(nanos, 1_000)),
            1_000_000..1_000_000_000 => write!(f, "{sign}{}ms", decimal(nanos, 1_000_000)),
            _ => {
                let minutes = nanos / 60_000_000_000;
                let seconds = decimal(nanos % 60_000_000_000, 1_000_000_000);
                match (minutes / 60, minutes % 60) {
                    (0, 0) => write!(f, "{sign}{seconds}s"),
                    (0, minutes) => write!(f, "{sign}{minutes}m{seconds}s"),
                    (hours, minutes) => write!(f, "{sign}{hours}h{minutes}m{seconds}s"),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_and_print_as_in_go() {
        let cases = [
            ("0", 0, "0s"),
            ("1h30m", 5_400_000_000_000, "1h30m0s"),
            ("1.5s", 1_500_000_000, "1.5s"),
            ("300ms", 300_000_000, "300ms"),
            ("-2s", -2_000_000_000, "-2s"),
            ("2160h", 7_776_000_000_000_000, "2160h0m0s"),
            ("1w1d", 691_200_000_000_000, "192h0m0s"),
            (".5m", 30_000_000_000, "30s"),
            ("15us", 15_000, "15µs"),
            ("7ns", 7, "7ns"),
        ];
        for (text, nanos, shown) in cases {
            let parsed: GoDuration = text.parse().unwrap();
            assert_eq!(parsed.0, nanos, "{text}");
            assert_eq!(parsed.to_string(), shown, "{text}");
        }
    }

    #[test]
    fn bad_durations_say_what_go_says() {
        let cases = [
            ("x", "time: invalid duration \"x\""),
            ("", "time: invalid duration \"\""),
            (
                "5",
                "time: missing unit in duration \"5\": give a unit, such as 5s",
            ),
            (
                "5y",
                "time: unknown unit \"y\" in duration \"5y\": the units are ms, s, m, h, d and w",
            ),
            ("99999999h", "time: invalid duration \"99999999h\""),
        ];
        for (text, message) in cases {
            assert_eq!(text.parse::<GoDuration>().unwrap_err().to_string(), message);
        }
        assert_eq!(
            "-1s".parse::<PositiveDuration>().unwrap_err().to_string(),
            "duration cannot be negative"
        );
    }
}
