//! `--ulimit NAME=SOFT[:HARD]` (go-units `ParseUlimit`).

use std::str::FromStr;

use shoal_api_types::wire;
use shoal_project::error::hints::ULIMIT;

use super::BadValue;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ulimit {
    pub name: String,
    /// -1: no limit.
    pub soft: i64,
    pub hard: i64,
}

const NAMES: [&str; 15] = [
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];

impl Ulimit {
    pub(crate) fn to_wire(&self) -> wire::Ulimit {
        let Self { name, soft, hard } = self.clone();
        wire::Ulimit { name, hard, soft }
    }
}

impl FromStr for Ulimit {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<Self, BadValue> {
        let (name, limits) = text
            .split_once('=')
            .ok_or_else(|| BadValue::new(format!("invalid ulimit argument: {text}{ULIMIT}")))?;
        if !NAMES.contains(&name) {
            return Err(BadValue::new(format!(
                "invalid ulimit type: {name}{ULIMIT}"
            )));
        }
        let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
        if hard.contains(':') {
            return Err(BadValue::new(format!(
                "too many limit value arguments - {limits}, can only have up to two, `soft[:hard]`"
            )));
        }
        let number = |text: &str| {
            let message = || BadValue::new(format!("{text:?} must be a whole number"));
            text.parse::<i64>().map_err(|_| message())
        };
        let (soft, hard) = (number(soft)?, number(hard)?);
        if hard != -1 && (soft > hard || soft == -1) {
            let values = match soft {
                -1 => format!("soft: -1 (unlimited), hard: {hard}"),
                _ => format!("{soft} > {hard}"),
            };
            return Err(BadValue::new(format!(
                "ulimit soft limit must be less than or equal to hard limit: {values}"
            )));
        }
        Ok(Self {
            name: name.to_owned(),
            soft,
            hard,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_have_a_soft_and_a_hard_part() {
        let limit: Ulimit = "nofile=1024:2048".parse().unwrap();
        assert_eq!((limit.soft, limit.hard), (1024, 2048));
        let limit: Ulimit = "core=-1".parse().unwrap();
        assert_eq!((limit.soft, limit.hard), (-1, -1));
        let cases = [
            (
                "nofile",
                &*format!("invalid ulimit argument: nofile{ULIMIT}"),
            ),
            ("foo=1", &*format!("invalid ulimit type: foo{ULIMIT}")),
            (
                "nofile=1:2:3",
                "too many limit value arguments - 1:2:3, can only have up to two, `soft[:hard]`",
            ),
            (
                "nofile=2:1",
                "ulimit soft limit must be less than or equal to hard limit: 2 > 1",
            ),
            ("nofile=x", "\"x\" must be a whole number"),
        ];
        for (text, message) in cases {
            assert_eq!(text.parse::<Ulimit>().unwrap_err().to_string(), message);
        }
    }
}
