//! The autoscaling settings of a service, and their text form.

use std::{ops::RangeInclusive, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};

use super::TaskSpec;
use crate::units;

/// Keeps the replicas of a service between bounds, so that each task's load is near a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Autoscale {
    pub min: u32,
    pub max: u32,
    /// The target CPU usage of a task, in percent of its reservation, or else of its limit.
    pub cpu: Option<u32>,
    /// The target number of requests per second and task.
    pub requests: Option<u32>,
    /// How long the load must stay low before tasks are removed.
    pub down_delay: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AutoscaleError {
    #[error(
        "unknown option {0:?}: expected min, max, cpu, requests or down-delay, as in min=2,max=10,cpu=70"
    )]
    UnknownOption(String),
    #[error("{0} is set twice")]
    Repeated(String),
    #[error("{option} must be a whole number from 1 to {max}")]
    Number { option: String, max: u32 },
    #[error("down-delay must be a duration from 1s to 24h, such as 10m")]
    DownDelay,
    #[error("max is required, as in min=2,max=10,cpu=70")]
    NoMax,
    #[error("min must not be greater than max")]
    Bounds,
    #[error("a target is required: add cpu=PERCENT or requests=PER_SECOND")]
    NoTarget,
}

impl Autoscale {
    /// The service label that holds the settings.
    pub const LABEL: &str = "shoal.autoscale";
    const MAX_REPLICAS: u32 = 10_000;
    const DOWN_DELAYS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(24);

    /// Returns the number between the bounds that is nearest to `replicas`.
    pub fn bound(&self, replicas: u64) -> u64 {
        replicas.max(self.min.into()).min(self.max.into())
    }

    /// Returns the billionths of a CPU that the `cpu` target is a percentage of, or `None` if `task` sets none.
    pub fn cpu_basis(task: &TaskSpec) -> Option<u64> {
        let set = [task.reservations.nano_cpus, task.limits.nano_cpus];
        set.into_iter().find(|nano_cpus| *nano_cpus > 0)
    }
}

impl FromStr for Autoscale {
    type Err = AutoscaleError;

    /// Parses options such as `min=2,max=10,cpu=70`.
    fn from_str(text: &str) -> Result<Self, AutoscaleError> {
        let (mut min, mut max, mut cpu, mut requests) = (None, None, None, None);
        let mut down_delay = None;
        for part in text.split(',') {
            let (option, value) = part.split_once('=').unwrap_or((part, ""));
            let (option, value) = (option.trim(), value.trim());
            let number = |value: &str, max: u32| {
                let number = value.parse().ok().filter(|n| (1..=max).contains(n));
                let option = option.to_owned();
                number.ok_or(AutoscaleError::Number { option, max })
            };
            let is_repeated = match option {
                "min" => min.replace(number(value, Self::MAX_REPLICAS)?).is_some(),
                "max" => max.replace(number(value, Self::MAX_REPLICAS)?).is_some(),
                "cpu" => {
                    let percent = value.strip_suffix('%').unwrap_or(value);
                    cpu.replace(number(percent, 1000)?).is_some()
                }
                "requests" => requests.replace(number(value, 1_000_000)?).is_some(),
                "down-delay" => {
                    let delay = units::label_duration(value);
                    let delay = delay.filter(|delay| Self::DOWN_DELAYS.contains(delay));
                    let delay = delay.ok_or(AutoscaleError::DownDelay)?;
                    down_delay.replace(delay).is_some()
                }
                _ => {
                    let start = option.chars().take(40).collect();
                    return Err(AutoscaleError::UnknownOption(start));
                }
            };
            if is_repeated {
                return Err(AutoscaleError::Repeated(option.to_owned()));
            }
        }
        let (min, max) = (min.unwrap_or(1), max.ok_or(AutoscaleError::NoMax)?);
        if min > max {
            return Err(AutoscaleError::Bounds);
        }
        if cpu.is_none() && requests.is_none() {
            return Err(AutoscaleError::NoTarget);
        }
        Ok(Self {
            min,
            max,
            cpu,
            requests,
            down_delay: down_delay.unwrap_or(Duration::from_mins(5)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_parsed_with_defaults() {
        let short = Autoscale {
            min: 1,
            max: 4,
            cpu: Some(70),
            requests: None,
            down_delay: Duration::from_mins(5),
        };
        assert_eq!("max=4,cpu=70%".parse(), Ok(short));
        let long = Autoscale {
            min: 2,
            requests: Some(50),
            down_delay: Duration::from_secs(90),
            ..short
        };
        let text = "min=2, max=4, cpu=70, requests=50, down-delay=1m30s";
        assert_eq!(text.parse(), Ok(long));
    }

    #[test]
    fn errors_name_the_option() {
        for (text, message) in [
            ("", "unknown option \"\""),
            ("max=4,memory=70", "unknown option \"memory\""),
            ("max=4,max=5,cpu=1", "max is set twice"),
            ("min=0,max=4,cpu=70", "min must be a whole number from 1 to"),
            (
                "max=10001,cpu=70",
                "max must be a whole number from 1 to 10000",
            ),
            ("max=4,cpu=0.7", "cpu must be a whole number from 1 to 1000"),
            ("max=4,requests", "requests must be a whole number"),
            ("max=4,cpu=70,down-delay=25h", "down-delay must be"),
            ("min=2,cpu=70", "max is required"),
            ("min=5,max=4,cpu=70", "min must not be greater than max"),
            ("max=4", "a target is required"),
        ] {
            let error = text.parse::<Autoscale>().unwrap_err().to_string();
            assert!(error.starts_with(message), "{text}: {error}");
        }
    }
}
