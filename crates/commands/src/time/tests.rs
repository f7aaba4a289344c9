use jiff::tz::TimeZone;

use super::*;

/// It is 00:30 on 1 July in Berlin.
fn berlin() -> Clock {
    Clock {
        now: "2026-06-30T22:30:00Z".parse().unwrap(),
        zone: Ok(TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()),
    }
}

#[test]
fn times_are_read_in_the_user_s_zone_and_can_be_typed_as_printed() {
    for (texts, expected) in [
        (
            "1h|-1h|1 hour ago|23:30|23:30:00|yesterday 23:30|21:30Z",
            "2026-06-30T21:30:00Z",
        ),
        (
            "today|0:00|20260701|2026-07-01|2026-07-01+02:00",
            "2026-06-30T22:00:00Z",
        ),
        (
            "yesterday|1d30m|2026-06-30T00|20260630T000000",
            "2026-06-29T22:00:00Z",
        ),
        (
            "2026-01-01 01:00|2026-01-01 01:00 CET|1767225600",
            "2026-01-01T00:00:00Z",
        ),
        (
            "2026-12-31 02:00:00 UTC|2026-12-31 03:00:00 +0100",
            "2026-12-31T02:00:00Z",
        ),
        (
            "2026-12-30 21:00:00 -0500 EST|2026-12-31T02:00Z",
            "2026-12-31T02:00:00Z",
        ),
        ("@30", "1970-01-01T00:00:30Z"),
    ] {
        for text in texts.split('|') {
            let time = berlin().parse(text).unwrap();
            assert_eq!(time.at.timestamp().to_string(), expected, "{text}");
            assert_eq!(
                berlin().parse(&time.to_string()).unwrap().at,
                time.at,
                "{text}"
            );
        }
    }
}

#[test]
fn unclear_times_are_refused() {
    for (text, message) in [
        ("30", "such as 30m"),
        ("1767225600000", "between the years"),
        ("2026-01-01 02:00 IST", "unknown time zone"),
        ("2026-01-01T02:00[Mars/Base]", "unknown time zone"),
        ("2:00 pm", "24-hour clock"),
        ("2026-02-30", "failed to parse"),
        ("yesterday-ish", "failed to parse"),
        ("25:00", "failed to parse"),
    ] {
        let error = berlin().parse(text).unwrap_err().to_string();
        assert!(error.contains(message), "{text}: {error}");
    }
}

#[test]
fn an_unknown_zone_is_an_error_only_for_local_times() {
    let clock = Clock {
        zone: zone::named("Mars/Base"),
        ..berlin()
    };
    assert!(matches!(
        clock.parse("2026-01-01 02:00"),
        Err(TimeError::Zone(_))
    ));
    assert!(clock.parse("2h").is_ok() && clock.parse("02:00 UTC").is_ok());
}

#[test]
fn the_end_of_a_range_depends_on_its_start() {
    for (since, until, follows, expected) in [
        ("00:10", "02:00", false, "07-01 02:00"),
        ("01:00", "02:00", false, "06-30 02:00"),
        ("-2h", "-1h", true, "06-30 23:30"),
        ("", "-1h", false, "06-30 23:30"),
        ("", "-1h", true, "07-01 01:30"),
        ("0", "0", true, "07-01 00:30"),
    ] {
        let end = Range::parse(&berlin(), since, until, follows)
            .unwrap()
            .until
            .unwrap();
        assert!(
            end.to_string().contains(expected),
            "{since} to {until}: {end}"
        );
    }

    let all = Range::parse(&berlin(), "0", "", false).unwrap();
    assert_eq!([all.since(), all.until()], ["1.000000000", ""]);
}

#[test]
fn zones_come_from_the_system_s_database() {
    let is_installed = std::path::Path::new("/usr/share/zoneinfo/Asia/Tokyo").exists();
    let time = berlin().parse("2026-01-01 09:00 Asia/Tokyo").ok();
    assert_eq!(
        time.map(|time| time.to_string()).as_deref(),
        is_installed.then_some("2026-01-01 09:00:00 +09:00")
    );
}
