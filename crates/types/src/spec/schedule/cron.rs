//! Parses and evaluates the five fields of crontab(5).

use std::str::FromStr;

use jiff::{
    Timestamp,
    civil::{Date, DateTime},
    tz::{AmbiguousOffset, TimeZone},
};
use serde::{Deserialize, Serialize};

/// The longest wait for a date: February 29 falls on a given weekday at least every 40 years.
const SEARCH_DAYS: usize = 40 * 366;

/// Why the text of a schedule is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    #[error(
        "expected five fields (minute, hour, day, month, weekday) such as \"0 3 * * *\", or @hourly, @daily, @weekly, \
         @monthly, @yearly or @every DURATION"
    )]
    Fields,
    #[error(
        "the {field} {text:?} is not valid: use *, a number from {min} to {max}, or a range A-B, with an optional /STEP"
    )]
    Value {
        field: &'static str,
        text: String,
        min: u8,
        max: u8,
    },
    #[error("none of the months has such a day")]
    NoDate,
    #[error("@every needs whole seconds from 1s to 365d, as in \"@every 1h30m\"")]
    Interval,
}

/// A cron expression. Each field is a set of numbers, with one bit per number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cron {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    /// Sunday is 0.
    weekdays: u64,
    /// Both the day and the weekday are restricted, so a date needs to match only one of them.
    either_day: bool,
}

impl FromStr for Cron {
    type Err = ScheduleError;

    fn from_str(text: &str) -> Result<Self, ScheduleError> {
        let text = match text.trim() {
            "@hourly" => "0 * * * *",
            "@daily" | "@midnight" => "0 0 * * *",
            "@weekly" => "0 0 * * 0",
            "@monthly" => "0 0 1 * *",
            "@yearly" | "@annually" => "0 0 1 1 *",
            fields => fields,
        };
        let fields: Vec<&str> = text.split_whitespace().collect();
        let [minutes, hours, days, months, weekdays] = fields[..] else {
            return Err(ScheduleError::Fields);
        };
        let mut cron = Self {
            minutes: Field::MINUTE.parse(minutes)?,
            hours: Field::HOUR.parse(hours)?,
            days: Field::DAY.parse(days)?,
            months: Field::MONTH.parse(months)?,
            weekdays: Field::WEEKDAY.parse(weekdays)?,
            either_day: !days.starts_with('*') && !weekdays.starts_with('*'),
        };
        // 7 is also Sunday.
        cron.weekdays = (cron.weekdays | (cron.weekdays >> 7)) & 0x7f;
        let first = cron.next_after(Timestamp::UNIX_EPOCH, &TimeZone::UTC);
        first.map(|_| cron).ok_or(ScheduleError::NoDate)
    }
}

impl Cron {
    pub(super) fn next_after(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let start = zone.to_datetime(after);
        let dates = std::iter::successors(Some(start.date()), |date| date.tomorrow().ok());
        let first = dates
            .take(SEARCH_DAYS)
            .filter(|date| self.includes(*date))
            .flat_map(|date| self.times_on(date))
            .filter(|local| *local > start)
            .filter_map(|local| instant(local, zone))
            .find(|time| *time > after);
        first
            .into_iter()
            .chain(self.next_repeated(after, zone))
            .min()
    }

    /// Returns the next time in the second pass of an hour that daylight saving repeats. A job for
    /// a time of day runs only in the first pass, but a frequent job must not pause.
    fn next_repeated(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let is_frequent = self.hours.count_ones() == 24 || self.minutes.count_ones() > 2;
        let start = zone.to_datetime(after);
        let is_repeated = zone.to_ambiguous_timestamp(start).is_ambiguous();
        if !(is_frequent && is_repeated && self.includes(start.date())) {
            return None;
        }

        self.times_on(start.date())
            .filter_map(|local| zone.to_ambiguous_timestamp(local).later().ok())
            .find(|time| *time > after)
    }

    fn includes(&self, date: Date) -> bool {
        let day = has(self.days, date.day());
        let weekday = has(self.weekdays, date.weekday().to_sunday_zero_offset());
        let is_day = if self.either_day {
            day || weekday
        } else {
            day && weekday
        };
        is_day && has(self.months, date.month())
    }

    fn times_on(&self, date: Date) -> impl Iterator<Item = DateTime> {
        let members = |set: u64, end: i8| (0..end).filter(move |number| has(set, *number));
        let minutes = self.minutes;
        members(self.hours, 24).flat_map(move |hour| {
            members(minutes, 60).map(move |minute| date.at(hour, minute, 0, 0))
        })
    }
}

fn has(set: u64, number: i8) -> bool {
    set & (1_u64 << number) != 0
}

/// Converts a local time. A time that daylight saving skips maps to the end of the gap, and a repeated time to its first
/// occurrence, so a later local time never maps to an earlier instant.
fn instant(local: DateTime, zone: &TimeZone) -> Option<Timestamp> {
    let ambiguous = zone.to_ambiguous_timestamp(local);
    let is_skipped = matches!(ambiguous.offset(), AmbiguousOffset::Gap { .. });
    let earlier = ambiguous.earlier().ok()?;
    if is_skipped {
        return Some(zone.following(earlier).next()?.timestamp());
    }
    Some(earlier)
}

/// The syntax of one field.
struct Field {
    name: &'static str,
    min: u8,
    max: u8,
    /// The names of the values, starting at `min`.
    words: &'static str,
}

impl Field {
    const MINUTE: Self = Self::new("minute", 0, 59, "");
    const HOUR: Self = Self::new("hour", 0, 23, "");
    const DAY: Self = Self::new("day", 1, 31, "");
    const MONTH: Self = Self::new(
        "month",
        1,
        12,
        "jan feb mar apr may jun jul aug sep oct nov dec",
    );
    const WEEKDAY: Self = Self::new("weekday", 0, 7, "sun mon tue wed thu fri sat");

    const fn new(name: &'static str, min: u8, max: u8, words: &'static str) -> Self {
        Self {
            name,
            min,
            max,
            words,
        }
    }

    fn parse(&self, text: &str) -> Result<u64, ScheduleError> {
        text.split(',').try_fold(0, |set, item| {
            let numbers = self.item(item).ok_or_else(|| ScheduleError::Value {
                field: self.name,
                text: item.to_owned(),
                min: self.min,
                max: self.max,
            })?;
            Ok(set | numbers)
        })
    }

    /// Parses `*`, `A` or `A-B`, with an optional `/STEP`. `A/STEP` continues to the end of the range.
    fn item(&self, item: &str) -> Option<u64> {
        let (range, step) = match item.split_once('/') {
            Some((range, step)) => (range, Some(step.parse::<u8>().ok()?)),
            None => (item, None),
        };
        // Sunday is both 0 and 7: it ends `sat-sun`, but `mon/2` stops before it.
        let is_weekday = self.name == Self::WEEKDAY.name;
        let (first, last) = match range.split_once('-') {
            Some((first, last)) => match (self.number(first)?, self.number(last)?) {
                (first @ 1.., 0) if is_weekday => (first, self.max),
                range => range,
            },
            None if range == "*" => (self.min, self.max),
            None if step.is_some() => (self.number(range)?, self.max - u8::from(is_weekday)),
            None => (self.number(range)?, self.number(range)?),
        };
        let step = step.unwrap_or(1);
        // A larger step, such as `*/90` for minutes, would not have the intended effect.
        if first > last || step == 0 || step > self.max + 1 {
            return None;
        }
        let numbers = (first..=last).step_by(step.into());
        Some(numbers.fold(0, |set, number| set | (1_u64 << number)))
    }

    fn number(&self, text: &str) -> Option<u8> {
        let mut words = self.words.split_whitespace().zip(self.min..);
        let named = words.find(|(word, _)| word.eq_ignore_ascii_case(text));
        let number = named.map_or_else(|| text.parse().ok(), |(_, number)| Some(number))?;
        (self.min..=self.max).contains(&number).then_some(number)
    }
}
