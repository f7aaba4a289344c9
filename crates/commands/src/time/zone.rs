//! Finds time zones.

use std::{env, fs};

use jiff::tz::TimeZone;

/// Returns the user's time zone. The error is a message for the user.
pub(super) fn local() -> Result<TimeZone, String> {
    TimeZone::try_system().or_else(|_| match env::var("TZ") {
        Ok(name) => named(name.trim_start_matches(':')).map_err(|why| format!("TZ: {why}")),
        // By convention, a system without this file uses UTC.
        Err(_) if cfg!(unix) && fs::symlink_metadata("/etc/localtime").is_err() => {
            Ok(TimeZone::UTC)
        }
        Err(_) => Err(
            "the system's time zone is unknown: set TZ, or add an offset such as +01:00".to_owned(),
        ),
    })
}

/// Returns the zone in which times are printed.
pub(crate) fn display_zone() -> TimeZone {
    local().unwrap_or(TimeZone::UTC)
}

/// Returns a zone such as `Europe/Berlin`.
pub(super) fn named(name: &str) -> Result<TimeZone, String> {
    if is_utc(name) {
        return Ok(TimeZone::UTC);
    }

    TimeZone::get(name).map_err(|_| {
        format!("unknown time zone {name:?}: use a name such as Europe/Berlin, or an offset such as +01:00")
    })
}

pub(super) fn is_utc(name: &str) -> bool {
    ["Z", "UTC", "GMT", "Etc/UTC"]
        .iter()
        .any(|utc| utc.eq_ignore_ascii_case(name))
}
