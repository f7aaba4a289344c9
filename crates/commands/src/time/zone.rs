//! Finds time zones.

use std::{env, fs, path::PathBuf};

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

/// Returns a zone such as `Europe/Berlin`. Only the Windows client includes a database.
pub(super) fn named(name: &str) -> Result<TimeZone, String> {
    if is_utc(name) {
        return Ok(TimeZone::UTC);
    }

    let installed = || {
        let database =
            PathBuf::from(env::var_os("TZDIR").unwrap_or_else(|| "/usr/share/zoneinfo".into()));
        let is_inside = !name.starts_with('/') && !name.contains('.');
        TimeZone::tzif(
            name,
            &fs::read(is_inside.then(|| database.join(name))?).ok()?,
        )
        .ok()
    };
    TimeZone::get(name).ok().or_else(installed).ok_or_else(|| {
        format!("unknown time zone {name:?}: use a name such as Europe/Berlin, which needs the package tzdata, or an offset such as +01:00")
    })
}

pub(super) fn is_utc(name: &str) -> bool {
    ["Z", "UTC", "GMT", "Etc/UTC"]
        .iter()
        .any(|utc| utc.eq_ignore_ascii_case(name))
}
