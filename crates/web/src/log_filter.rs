//! The filters of a view of logs.

use jiff::{RoundMode, SignedDuration, Timestamp, TimestampRound, Unit};
use shoal_api_types::client::LogSearch;

use crate::{
    action::shell_word,
    location::{Location, View},
    query::Fields,
};

/// The fields of the form, as the address has them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LogFilter {
    pub(crate) grep: String,
    /// The short name of one of the stack's services.
    pub(crate) service: String,
    pub(crate) replica: String,
    /// A duration before now, such as `15m`. `since` overrides it.
    pub(crate) last: String,
    /// Times in RFC 3339.
    pub(crate) since: String,
    pub(crate) until: String,
}

impl LogFilter {
    pub(crate) fn parse(fields: &Fields) -> Self {
        let [grep, service, replica, last, since, until] = Self::default()
            .fields()
            .map(|(name, _)| fields.get(name).to_owned());
        Self {
            grep,
            service,
            replica,
            last,
            since,
            until,
        }
    }

    pub(crate) fn fields(&self) -> [(&'static str, &str); 6] {
        [
            ("grep", &self.grep),
            ("service", &self.service),
            ("replica", &self.replica),
            ("last", &self.last),
            ("since", &self.since),
            ("until", &self.until),
        ]
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn start(&self) -> &str {
        if self.since.is_empty() {
            &self.last
        } else {
            &self.since
        }
    }
}

/// Returns the request for the lines of `location`. Only a service's view uses `service_id`.
pub(crate) fn search(
    location: &Location,
    service_id: &str,
    now: Timestamp,
) -> Result<LogSearch, String> {
    let filter = &location.logs;
    let (since, until) = (time(filter.start(), now)?, time(&filter.until, now)?);
    if until.is_some() && since > until {
        return Err("The time range ends before it starts.".to_owned());
    }

    let seconds = |time: Option<Timestamp>| {
        time.map(|time| time.as_second().max(1).to_string())
            .unwrap_or_default()
    };
    let until = until.and_then(|time| {
        let up = TimestampRound::new().smallest(Unit::Second);
        time.round(up.mode(RoundMode::Ceil)).ok()
    });
    let mut search = LogSearch {
        grep: filter.grep.clone(),
        ignore_case: true,
        replica: filter.replica.clone(),
        since: seconds(since),
        until: seconds(until),
        ..LogSearch::default()
    };
    if location.view == View::Logs {
        service_id.clone_into(&mut search.service_id);
    } else {
        search.stack.clone_from(&location.name);
        search
            .services
            .extend((!filter.service.is_empty()).then(|| filter.service.clone()));
    }
    Ok(search)
}

fn time(text: &str, now: Timestamp) -> Result<Option<Timestamp>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let ago = || now.checked_sub(text.parse::<SignedDuration>().ok()?).ok();
    let time = text.parse().ok().or_else(ago);
    time.map(Some)
        .ok_or_else(|| format!("“{text}” is not a time. Select the time range again."))
}

/// Returns the command that follows the same stack or service.
pub(crate) fn command(location: &Location) -> String {
    let name = shell_word(&location.name);
    match location.view {
        View::Logs => format!("shoal service logs -f {name}"),
        _ => format!("shoal project -p {name} logs --follow"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_range_is_converted_or_refused() {
        let range = |query: &str| {
            let location =
                Location::parse("stack-logs", &Fields::parse(&format!("name=shop&{query}")));
            let found = search(
                &location.unwrap(),
                "",
                Timestamp::from_second(7200).unwrap(),
            );
            found
                .ok()
                .map(|found| format!("{}-{}", found.since, found.until))
        };
        for (query, expected) in [
            ("", Some("-")),
            ("last=15m", Some("6300-")),
            (
                "last=1h&since=1970-01-01T00:01:00Z&until=1970-01-01T00:02:00Z",
                Some("60-120"),
            ),
            (
                "since=1970-01-01T00:01:00Z&until=1970-01-01T00:01:59.999Z",
                Some("60-120"),
            ),
            ("last=1h&until=1970-01-01T00:02:00Z", None),
            ("since=soon", None),
        ] {
            assert_eq!(range(query).as_deref(), expected, "{query}");
        }
    }
}
