//! Tests of schedule syntax and of the times that schedules yield.

use proptest::prelude::*;

use super::*;

const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";

fn schedule(times: &str, rule: &str) -> Schedule {
    Schedule {
        zone: Zone::from_rule(rule).unwrap(),
        ..Schedule::new(times.parse().unwrap())
    }
}

/// Parses a UTC time such as `2027-01-31T03:00`.
fn utc(text: &str) -> Timestamp {
    let time: jiff::Timestamp = format!("{text}:00Z").parse().unwrap();
    Timestamp::from_unix(time.as_second(), 0)
}

/// Asserts that each of `expected` is the first scheduled time after the one before it.
#[track_caller]
fn assert_times(times: &str, rule: &str, expected: &str) {
    let schedule = schedule(times, rule);
    let expected: Vec<&str> = expected.split(' ').collect();
    for pair in expected.windows(2) {
        let next = schedule.next_after(utc(pair[0]));
        assert_eq!(next, Some(utc(pair[1])), "{times} after {}", pair[0]);
    }
}

#[test]
fn fields_follow_crontab() {
    // January 1, 2027 is a Friday.
    for (times, expected) in [
        (
            "0 3 * * *",
            "2027-01-01T02:59 2027-01-01T03:00 2027-01-02T03:00",
        ),
        (
            "*/25 9,17 * * *",
            "2027-01-01T09:25 2027-01-01T09:50 2027-01-01T17:00",
        ),
        (
            "50/5 0 * * *",
            "2027-01-01T00:00 2027-01-01T00:50 2027-01-01T00:55",
        ),
        (
            "0 0 * * MON-fri",
            "2027-01-01T00:00 2027-01-04T00:00 2027-01-05T00:00",
        ),
        (
            "0 0 * * 7",
            "2027-01-01T00:00 2027-01-03T00:00 2027-01-10T00:00",
        ),
        (
            "0 0 * * sat-sun",
            "2027-01-01T00:00 2027-01-02T00:00 2027-01-03T00:00 2027-01-09T00:00",
        ),
        ("0 0 * * mon/2", "2027-01-01T00:00 2027-01-04T00:00"),
        (
            "0 0 5 * sun",
            "2027-01-03T00:00 2027-01-05T00:00 2027-01-10T00:00",
        ),
        ("0 0 */2 * sun", "2027-01-03T00:00 2027-01-17T00:00"),
        ("0 0 29 feb *", "2096-02-29T00:00 2104-02-29T00:00"),
        ("@monthly", "2027-01-01T00:00 2027-02-01T00:00"),
        (
            "@every 1h30m",
            "2027-01-01T00:10 2027-01-01T01:30 2027-01-01T03:00",
        ),
    ] {
        assert_times(times, "UTC0", expected);
    }
}

#[test]
fn a_time_that_daylight_saving_skips_runs_once_after_the_gap() {
    let expected = "2027-03-27T01:30 2027-03-28T01:00 2027-03-29T00:00";
    assert_times("0,30 2 * * *", BERLIN, expected);
}

#[test]
fn a_time_that_daylight_saving_repeats_runs_once() {
    let expected = "2027-10-30T00:30 2027-10-31T00:30 2027-11-01T01:30";
    assert_times("30 2 * * *", BERLIN, expected);
    assert_times("30 2 * * *", BERLIN, "2027-10-31T01:10 2027-11-01T01:30");
}

#[test]
fn frequent_jobs_continue_in_the_repeated_hour() {
    let expected = "2027-10-31T00:20 2027-10-31T00:40 2027-10-31T01:00 2027-10-31T01:20 \
                    2027-10-31T01:40 2027-10-31T02:00";
    assert_times("*/20 * * * *", BERLIN, expected);
    assert_times("*/20 1-3 * * *", BERLIN, expected);
    let expected = "2027-10-30T23:00 2027-10-31T00:00 2027-10-31T01:00 2027-10-31T02:00";
    assert_times("@hourly", BERLIN, expected);
}

#[test]
fn intervals_accept_days_and_weeks() {
    for (text, minutes) in [("1d", 1440), ("1d12h", 2160), ("1w", 10_080), ("1.5h", 90)] {
        let times = format!("@every {text}").parse::<Times>();
        assert_eq!(times, Ok(Times::Every(minutes * 60)), "{text}");
    }
}

#[test]
fn invalid_schedules_are_refused() {
    let error = |text: &str| text.parse::<Times>().unwrap_err();
    for text in ["", "* * * *", "* * * * * *", "@reboot"] {
        assert_eq!(error(text), ScheduleError::Fields, "{text}");
    }
    for minute in ["60", "5-1", "*/0", "*/90", "1,", "-1", "jan"] {
        let found = error(&format!("{minute} * * * *"));
        assert!(
            matches!(
                found,
                ScheduleError::Value {
                    field: "minute",
                    ..
                }
            ),
            "{minute}"
        );
    }
    assert_eq!(error("0 0 30 2 *"), ScheduleError::NoDate);
    for text in [
        "@every",
        "@every 0s",
        "@every 1500ms",
        "@every -1h",
        "@every 9000h",
        "@every 1mo",
    ] {
        assert_eq!(error(text), ScheduleError::Interval, "{text}");
    }
    assert_eq!(Zone::from_rule("Europe/Berlin"), None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn the_binary_search_finds_the_last_of_all_times(
        times in prop::sample::select(vec!["*/20 1-3 * * *", "30 2 * * *", "@every 47m"]),
        start in prop::sample::select(vec!["2027-03-27T00:00", "2027-10-30T00:00"]),
        seconds in 0..200_000_u64,
    ) {
        let (schedule, after) = (schedule(times, BERLIN), utc(start));
        let until = after.after(Duration::from_secs(seconds));
        let all = std::iter::successors(schedule.next_after(after), |time| schedule.next_after(*time));
        let last = all.take_while(|time| *time <= until).last();
        prop_assert_eq!(schedule.last_between(after, until), last);
    }
}

#[test]
fn a_named_zone_follows_changes_that_no_yearly_rule_describes() {
    let schedule = Schedule {
        zone: Zone::named("Africa/Casablanca").unwrap(),
        ..Schedule::new("0 3 * * *".parse().unwrap())
    };
    let at =
        |text: &str| Timestamp::from_unix(text.parse::<jiff::Timestamp>().unwrap().as_second(), 0);

    // Morocco sets its clocks back for Ramadan.
    for (after, expected) in [
        ("2025-02-01T00:00Z", "2025-02-01T02:00Z"),
        ("2025-03-10T00:00Z", "2025-03-10T03:00Z"),
    ] {
        assert_eq!(schedule.next_after(at(after)), Some(at(expected)));
    }
    for name in ["", "Asia", "../etc/passwd", "Mars/Base", "Etc/Unknown"] {
        assert_eq!(Zone::named(name), None, "{name}");
    }
}
