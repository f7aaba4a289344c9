//! The notations of a typed time.

use jiff::{
    Timestamp, Zoned,
    civil::{Date, Time},
    fmt::temporal::DateTimeParser,
    tz::TimeZone,
};
use shoal_types::units;

use super::zone;

const MAX_LENGTH: usize = 100;
/// A smaller number would be a Unix time before 1973, so it is probably an age without a unit.
const MIN_UNIX_SECONDS: i64 = 100_000_000;

/// What a typed time is relative to.
pub(crate) struct Clock {
    pub(crate) now: Timestamp,
    /// The error matters only for a time without a zone.
    pub(crate) zone: Result<TimeZone, String>,
}

#[derive(Debug, Clone, derive_more::Display)]
#[display("{}", at.strftime("%F %T %:z"))]
pub(crate) struct TypedTime {
    pub(crate) at: Zoned,
    pub(crate) notation: Notation,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Notation {
    /// RFC 3339, or a Unix time.
    Exact,
    Age,
    /// `-1h` is the past for journalctl, and the future for Docker.
    NegativeAge,
    Date,
    /// The last time that the clock showed it.
    TimeOfDay,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TimeError {
    #[error(
        "failed to parse value as time or duration: {0:?}. Use a form such as 90m, 14:00, yesterday or \"2026-01-02 14:00\""
    )]
    Syntax(String),
    #[error("{0} has no unit: write an age such as {0}m, or a Unix time as @{0}")]
    Unit(String),
    #[error("{0} is not between the years 1678 and 2261")]
    Range(String),
    #[error("{0}")]
    Zone(String),
}

impl Clock {
    pub(crate) fn system() -> Self {
        Self {
            now: Timestamp::now(),
            zone: zone::local(),
        }
    }

    pub(crate) fn parse(&self, text: &str) -> Result<TypedTime, TimeError> {
        let text = text.trim();
        if text.len() > MAX_LENGTH {
            return Err(TimeError::Syntax(text.chars().take(MAX_LENGTH).collect()));
        }

        let instant = match self.age(text) {
            None => exact(text)?.map(|at| (at, Notation::Exact)),
            age => age,
        };
        let Some((at, notation)) = instant else {
            return self.calendar(text);
        };
        let at = at.to_zoned(self.zone.clone().unwrap_or(TimeZone::UTC));
        Ok(TypedTime { at, notation })
    }

    fn age(&self, text: &str) -> Option<(Timestamp, Notation)> {
        let (age, notation) = match text.strip_prefix('-') {
            Some(age) => (age, Notation::NegativeAge),
            None if text == "now" => ("0", Notation::Age),
            None => (text.strip_suffix(" ago").unwrap_or(text), Notation::Age),
        };
        let nanos = match units::go_duration(age) {
            Ok(nanos) => u64::try_from(nanos).ok()?.into(),
            // `02:00:00` is a valid interval, but means a time of day.
            Err(_) if age.contains(':') => return None,
            Err(_) => i128::try_from(units::interval(age)?.as_nanos()).ok()?,
        };
        Some((
            Timestamp::from_nanosecond(self.now.as_nanosecond() - nanos).ok()?,
            notation,
        ))
    }

    /// Parses a day, a time of day or both, with an optional zone after them.
    fn calendar(&self, text: &str) -> Result<TypedTime, TimeError> {
        let invalid = || TimeError::Syntax(text.to_owned());
        let (day, clock, suffix) = split(text).ok_or_else(invalid)?;
        let today = |zone: &TimeZone| zone.to_datetime(self.now).date();

        let given = given_zone(suffix).map_err(TimeError::Zone)?;
        let is_local = given.is_none();
        let zone = given
            .map_or_else(|| self.zone.clone(), Ok)
            .map_err(TimeError::Zone)?;
        let on = |date: Date| zone.to_zoned(date.to_datetime(clock));
        let at = match day {
            Day::Date(date) => on(date),
            Day::Today => on(today(&zone)),
            Day::Latest if clock <= zone.to_datetime(self.now).time() => on(today(&zone)),
            Day::Latest | Day::Yesterday => today(&zone).yesterday().and_then(on),
        };
        let at = at.map_err(|_| invalid())?;

        // Abbreviations such as IST are ambiguous, so only that of the user's zone is accepted.
        if is_local && !suffix.is_empty() && at.strftime("%Z").to_string() != suffix {
            return Err(TimeError::Zone(format!(
                "unknown time zone {suffix:?}: use the 24-hour clock, with UTC, an offset such as +01:00, or a name such as Europe/Berlin"
            )));
        }
        let notation = if day == Day::Latest {
            Notation::TimeOfDay
        } else {
            Notation::Date
        };
        Ok(TypedTime { at, notation })
    }
}

fn exact(text: &str) -> Result<Option<Timestamp>, TimeError> {
    let number = text.strip_prefix('@').unwrap_or(text);
    if number.is_empty()
        || !number
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'.')
    {
        return Ok(text.parse().ok());
    }
    if text.len() == 8 && text.parse::<Date>().is_ok() {
        return Ok(None);
    }

    let nanos = units::go_duration(&format!("{number}s")).ok();
    let at = nanos.and_then(|nanos| Timestamp::from_nanosecond(nanos.into()).ok());
    let at = at.ok_or_else(|| TimeError::Range(format!("the Unix time {number}")))?;
    // Scripts write `--since 1` for everything.
    if number == text && (2..MIN_UNIX_SECONDS).contains(&at.as_second()) {
        return Err(TimeError::Unit(text.to_owned()));
    }
    Ok(Some(at))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Day {
    Date(Date),
    Today,
    Yesterday,
    Latest,
}

/// Returns the day, the time of day, and the text that names the zone.
fn split(text: &str) -> Option<(Day, Time, &str)> {
    let is_clock = |c: char| c.is_ascii_digit() || ":.,".contains(c);
    let date = |length: usize| {
        let (date, rest) = text.split_at_checked(length)?;
        Some((Day::Date(date.parse().ok()?), rest))
    };
    let word = |word: &str, day: Day| Some((day, text.strip_prefix(word)?));
    let (day, rest) = date(10)
        .or_else(|| date(8))
        .or_else(|| word("today", Day::Today))
        .or_else(|| word("yesterday", Day::Yesterday))
        .unwrap_or((Day::Latest, text));

    let rest = rest.strip_prefix(['T', 't']).unwrap_or(rest);
    let start = rest.trim_start();
    let (clock, suffix) = start.split_at(start.find(|c| !is_clock(c)).unwrap_or(start.len()));
    let (clock, suffix) = match clock.find(':') {
        None if day == Day::Latest => return None,
        None if clock.is_empty() => (Time::midnight(), rest),
        Some(1) => (format!("0{clock}").parse().ok()?, suffix),
        _ => (clock.parse().ok()?, suffix),
    };

    // A name such as `2026-01-02-upgrade` is not a time with an unknown zone.
    let is_zone = suffix.is_empty()
        || suffix.starts_with([' ', '['])
        || zone::is_utc(suffix)
        || offset(suffix).is_some();
    is_zone.then_some((day, clock, suffix.trim_matches([' ', '[', ']'])))
}

/// Returns `None` if `suffix` is empty or an abbreviation.
fn given_zone(suffix: &str) -> Result<Option<TimeZone>, String> {
    if suffix.contains('/') || zone::is_utc(suffix) {
        return zone::named(suffix).map(Some);
    }
    // Docker and Shoal print an abbreviation after the offset.
    Ok(suffix.split(' ').next().and_then(offset))
}

fn offset(text: &str) -> Option<TimeZone> {
    let zone = text
        .starts_with(['+', '-'])
        .then(|| DateTimeParser::new().parse_time_zone(text));
    zone?.ok()
}
