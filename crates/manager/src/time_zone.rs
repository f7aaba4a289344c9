//! Finds the time zone of a schedule, in a form that every manager of the cluster can read.

use jiff::{
    Timestamp,
    tz::{Offset, TimeZone},
};
use shoal_raft_store::State;
use shoal_types::{format::FeatureLevel, spec::Zone};

/// The previous release reads only POSIX rules. While a node runs it, a name therefore becomes a
/// rule, so that a project with a scheduled job can still be deployed.
pub fn find(state: &State, name: &str) -> Option<Zone> {
    if state.supports(FeatureLevel::GUARDS) {
        return Zone::named(name);
    }
    Zone::named(name)?;
    Zone::from_rule(&rule(&TimeZone::get(name).ok()?, Timestamp::now()))
}

/// Returns a POSIX rule that agrees with `zone` until its third change after `now`.
fn rule(zone: &TimeZone, now: Timestamp) -> String {
    // POSIX counts offsets westwards.
    let west = |offset: Offset| {
        let (sign, minutes) = (
            if offset.is_positive() { "-" } else { "" },
            offset.seconds().abs() / 60,
        );
        format!("{sign}{}:{:02}", minutes / 60, minutes % 60)
    };
    let day = |at: Timestamp, before: Offset| {
        let local = before.to_datetime(at);
        let day = local.date().day_of_year_no_leap().unwrap_or(60);
        format!("J{day}/{}:{:02}", local.hour(), local.minute())
    };

    let (current, mut changes) = (zone.to_offset(now), zone.following(now));
    let (Some(away), Some(back)) = (changes.next(), changes.next()) else {
        return format!("STD{}", west(current));
    };
    format!(
        "STD{}DST{},{},{}",
        west(current),
        west(away.offset()),
        day(away.timestamp(), current),
        day(back.timestamp(), away.offset())
    )
}

#[cfg(test)]
mod tests {
    use jiff::ToSpan as _;

    use super::*;

    #[test]
    fn the_rule_has_the_offsets_of_its_zone_for_most_of_a_year() {
        for name in [
            "Europe/Berlin",
            "America/New_York",
            "Australia/Sydney",
            "Asia/Kolkata",
        ] {
            for now in ["2025-01-10T00:00Z", "2025-07-10T00:00Z"] {
                let (zone, now): (_, Timestamp) =
                    (TimeZone::get(name).unwrap(), now.parse().unwrap());
                let posix = TimeZone::posix(&rule(&zone, now)).unwrap();
                for at in now.series(1.hour()).take(330 * 24) {
                    assert_eq!(posix.to_offset(at), zone.to_offset(at), "{name} at {at}");
                }
            }
        }
    }
}
