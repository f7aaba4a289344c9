//! The error rate at which a deployment is rolled back.

use std::{str::FromStr, time::Duration};

use shoal_types::units;

/// The value of the label `shoal.auto-rollback`: `true`, or options such as
/// `error_rate=5%,monitor=2m,min_requests=50`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct AutoRollback {
    /// The share of responses with a status of 500 or above that fails a deployment.
    pub percent: f64,
    pub monitor: Duration,
    pub min_requests: u64,
}

impl FromStr for AutoRollback {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut rule = Self {
            percent: 10.0,
            monitor: Duration::from_mins(1),
            min_requests: 20,
        };
        if text == "true" {
            return Ok(rule);
        }

        for option in text.split(',') {
            match option.trim().split_once('=') {
                Some(("error_rate", value)) => {
                    let percent = value
                        .strip_suffix('%')
                        .and_then(|n| n.trim().parse::<f64>().ok());
                    rule.percent = percent
                        .filter(|percent| *percent > 0.0 && *percent <= 100.0)
                        .ok_or(
                            "error_rate must be a percentage above 0% and up to 100%, such as 5%",
                        )?;
                }
                Some(("monitor", value)) => {
                    rule.monitor = units::label_duration(value)
                        .filter(|time| {
                            (Duration::from_secs(1)..=Duration::from_hours(1)).contains(time)
                        })
                        .ok_or("monitor must be a duration from 1s to 1h, such as 2m")?;
                }
                Some(("min_requests", value)) => {
                    rule.min_requests = value
                        .parse::<u64>()
                        .ok()
                        .filter(|count| (1..=1_000_000).contains(count))
                        .ok_or("min_requests must be a number from 1 to 1000000")?;
                }
                _ => return Err("the options are error_rate, monitor and min_requests"),
            }
        }
        Ok(rule)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_have_defaults_and_errors_name_them() {
        let explicit = "error_rate=10%,monitor=60s,min_requests=20".parse::<AutoRollback>();
        assert_eq!("true".parse(), Ok(explicit.unwrap()));

        for (key, values) in [
            ("error_rate", ["0.05", "0%", "101%", "NaN%"]),
            ("monitor", ["60", "0s", "2h", "-1s"]),
            ("min_requests", ["0", "-1", "", "1000001"]),
        ] {
            for value in values {
                let error = format!("{key}={value}")
                    .parse::<AutoRollback>()
                    .unwrap_err();
                assert!(error.starts_with(key), "{value}: {error}");
            }
        }
        assert!("window=1m".parse::<AutoRollback>().is_err());
    }
}
