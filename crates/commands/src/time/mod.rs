//! The times that users type, as in `--since`, `--from` and `--at`.

mod parse;
#[cfg(test)]
mod tests;
pub(crate) mod zone;

use jiff::Timestamp;
use shoal_api_types::wire::Time;

pub(crate) use self::{
    parse::{Clock, Notation, TimeError, TypedTime},
    zone::display_zone,
};
use crate::{
    error::{CliError, Result},
    output,
};

impl TypedTime {
    pub(crate) fn to_wire(&self) -> Result<Time, TimeError> {
        let nanos = i64::try_from(self.at.timestamp().as_nanosecond());
        let nanos = nanos.map_err(|_| TimeError::Range(self.to_string()))?;
        Ok(Time(Some(shoal_types::Timestamp(nanos))))
    }

    /// Returns the Unix time for a query, in which zero would mean that there is no time.
    pub(crate) fn to_query(&self) -> String {
        let at = self.at.timestamp().max(Timestamp::constant(1, 0));
        format!("{}.{:09}", at.as_second(), at.subsec_nanosecond())
    }
}

/// The values of `--since` and `--until`.
pub(crate) struct Range {
    since: Option<TypedTime>,
    until: Option<TypedTime>,
}

impl Range {
    /// `follows` says whether the command can wait for an end in the future.
    pub(crate) fn parse(clock: &Clock, since: &str, until: &str, follows: bool) -> Result<Self> {
        let parse = |text: &str, flag: &str| {
            let time = (!text.is_empty()).then(|| clock.parse(text)).transpose();
            time.map_err(|error| CliError::message(format!("invalid value for {flag:?}: {error}")))
        };
        let since = parse(if since == "0" { "@0" } else { since }, "since")?;
        let mut until = parse(until, "until")?;

        if let Some(TypedTime { at, notation }) = &mut until {
            let start = since.as_ref();
            let later = match notation {
                Notation::TimeOfDay if start.map_or(follows, |start| start.at > *at) => {
                    at.tomorrow().ok()
                }
                Notation::NegativeAge
                    if follows
                        && start.is_none_or(|start| start.notation != Notation::NegativeAge) =>
                {
                    at.checked_add(clock.now.duration_since(at.timestamp()) * 2)
                        .ok()
                }
                _ => None,
            };
            if let Some(later) = later {
                *at = later;
            }
        }
        Ok(Self { since, until })
    }

    /// Prints the times that could have been meant in another way.
    pub(crate) fn explain(&self) {
        for (flag, time) in [("--since", &self.since), ("--until", &self.until)] {
            if let Some(time) = time
                && !matches!(time.notation, Notation::Exact | Notation::Age)
            {
                output::note(format!("{flag} is {time}"));
            }
        }
    }

    pub(crate) fn start(&self) -> Option<Timestamp> {
        Some(self.since.as_ref()?.at.timestamp())
    }

    pub(crate) fn since(&self) -> String {
        self.since
            .as_ref()
            .map(TypedTime::to_query)
            .unwrap_or_default()
    }

    pub(crate) fn until(&self) -> String {
        self.until
            .as_ref()
            .map(TypedTime::to_query)
            .unwrap_or_default()
    }
}
