//! Formats times, sizes and IDs for display, as Docker's client does.

use std::cmp::Ordering;

use jiff::{Timestamp, tz::TimeZone};
use shoal_api_types::wire::{Amount, Time};

use super::tabs;

/// `Less than a second`, `3 seconds`, `About a minute`, `2 weeks`. A negative duration counts as zero.
pub fn duration(seconds: i64) -> String {
    let minutes = seconds / 60;
    // Hours are rounded, as in go-units.
    let hours = (seconds + 1800) / 3600;
    match seconds {
        ..1 => "Less than a second".into(),
        1 => "1 second".into(),
        2..60 => format!("{seconds} seconds"),
        _ if minutes == 1 => "About a minute".into(),
        _ if minutes < 60 => format!("{minutes} minutes"),
        _ if hours == 1 => "About an hour".into(),
        _ if hours < 48 => format!("{hours} hours"),
        _ if hours < 24 * 7 * 2 => format!("{} days", hours / 24),
        _ if hours < 24 * 30 * 2 => format!("{} weeks", hours / 24 / 7),
        _ if hours < 24 * 365 * 2 => format!("{} months", hours / 24 / 30),
        _ => format!("{} years", seconds / 3600 / 24 / 365),
    }
}

/// `3 seconds ago`, or an empty string for an unknown time.
pub fn ago(then: Option<Timestamp>, now: Timestamp) -> String {
    then.map_or_else(String::new, |then| {
        format!("{} ago", duration(now.as_second() - then.as_second()))
    })
}

/// Converts a Unix time.
pub fn unix(seconds: i64) -> Option<Timestamp> {
    Timestamp::from_second(seconds).ok()
}

/// Formats an API time with [`go_time`] in UTC. Go's zero time is shown as the year 1.
pub fn utc(time: Time) -> String {
    go_time(time.to_string().parse().ok(), TimeZone::UTC)
}

/// The format of Go's `Time.String`: `2026-01-02 15:04:05.123 +0000 UTC`.
pub fn go_time(time: Option<Timestamp>, zone: TimeZone) -> String {
    let Some(time) = time else {
        return String::new();
    };
    time.to_zoned(zone)
        .strftime("%Y-%m-%d %H:%M:%S%.f %z %Z")
        .to_string()
}

/// Formats a time with the strftime `format`, followed by its RFC 3339 offset: `Z` or `+01:00`.
pub fn with_offset(time: Timestamp, zone: TimeZone, format: &str) -> String {
    let zoned = time.to_zoned(zone);
    let offset = if zoned.offset().seconds() == 0 {
        "Z"
    } else {
        "%:z"
    };
    zoned.strftime(&format!("{format}{offset}")).to_string()
}

/// `1.24kB`: decimal units, with `digits` significant digits.
pub fn size(bytes: impl Into<i128>, digits: usize) -> String {
    let units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    scaled(bytes.into(), 1000.0, &units, digits)
}

/// `1.5GiB`: binary units, with 4 significant digits.
pub fn binary_size(bytes: impl Into<i128>) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    scaled(bytes.into(), 1024.0, &units, 4)
}

/// `0.25`, for billionths of a CPU.
pub fn cpus(nano_cpus: u64) -> String {
    let hundredths = nano_cpus.saturating_add(5_000_000) / 10_000_000;
    format!("{}.{:02}", hundredths / 100, hundredths % 100)
}

/// `0.25 CPU and 16MiB`.
pub fn amount(amount: Amount) -> String {
    let memory = binary_size(amount.memory_bytes);
    format!("{} CPU and {memory}", cpus(amount.nano_cpus))
}

fn scaled(bytes: i128, base: f64, units: &[&str], digits: usize) -> String {
    #[expect(clippy::cast_precision_loss, reason = "only a few digits are shown")]
    let mut size = bytes as f64;
    let mut unit = 0;
    while size >= base && unit < units.len() - 1 {
        size /= base;
        unit += 1;
    }
    format!("{}{}", significant(size, digits), units[unit])
}

/// Formats like C's `%.{digits}g`: no trailing zeros, and an exponent if the number is too long.
fn significant(value: f64, digits: usize) -> String {
    if value == 0.0 {
        return "0".into();
    }
    let text = format!("{value:.*e}", digits.saturating_sub(1));
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let trim = |text: &str| {
        if text.contains('.') {
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        } else {
            text.to_owned()
        }
    };
    let most = i32::try_from(digits).unwrap_or(i32::MAX);
    if exponent < -4 || exponent >= most {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{}e{sign}{:02}", trim(mantissa), exponent.abs());
    }
    let places = usize::try_from(most - 1 - exponent).unwrap_or(0);
    trim(&format!("{value:.places$}"))
}

/// Shortens `text` to `width` columns, ending with `…` if anything was removed.
pub fn ellipsis(text: &str, width: usize) -> String {
    if tabs::width(text) <= width {
        return text.to_owned();
    }
    let mut used = 0;
    let mut cut: String = text
        .chars()
        .take_while(|&c| {
            used += tabs::char_width(c);
            used < width
        })
        .collect();
    cut.push('…');
    cut
}

/// Breaks `text` into lines of at most `width` columns, at spaces where it has any.
pub fn wrapped(text: &str, width: usize) -> Vec<String> {
    let (mut lines, mut line, mut used) = (Vec::new(), String::new(), 0);
    for c in text.chars() {
        if used + tabs::char_width(c) > width && !line.is_empty() {
            let space = line.rfind(' ').filter(|_| c != ' ');
            let rest = space.map_or_else(String::new, |at| line.split_off(at + 1));
            lines.push(line.trim_end().to_owned());
            used = tabs::width(&rest);
            line = rest;
            if c == ' ' {
                continue;
            }
        }
        used += tabs::char_width(c);
        line.push(c);
    }
    lines.push(line);
    lines
}

/// Formats a task's error as one line, without the `dockerexec:` prefix.
pub fn task_error(error: &str) -> String {
    error.replacen("dockerexec: ", "", 1).replace('\n', " ")
}

/// The short form of an id: 12 characters, without `sha256:`.
pub fn short_id(id: &str) -> String {
    let id = id.split_once(':').map_or(id, |(_, id)| id);
    id.chars().take(12).collect()
}

/// Returns the short form of an ID if `truncate` is set.
pub fn id(id: &str, truncate: bool) -> String {
    if truncate {
        short_id(id)
    } else {
        id.to_owned()
    }
}

/// Applies [`ellipsis`] if `truncate` is set.
pub fn truncated(text: &str, width: usize, truncate: bool) -> String {
    if truncate {
        ellipsis(text, width)
    } else {
        text.to_owned()
    }
}

/// Formats a count or size, for which the API uses a negative number to mean "not computed".
pub fn if_known(number: i64, format: impl FnOnce(i64) -> String) -> String {
    if number < 0 {
        "N/A".to_owned()
    } else {
        format(number)
    }
}

/// Joins an IP address and a port: `0.0.0.0:80`, `[::]:80`.
pub fn host_port(ip: &str, port: impl std::fmt::Display) -> String {
    if ip.contains(':') {
        format!("[{ip}]:{port}")
    } else {
        format!("{ip}:{port}")
    }
}

/// Turns `running` into `Running`.
pub fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    match chars.next() {
        Some(first) => first.to_uppercase().collect::<String>() + &chars.as_str().to_lowercase(),
        None => String::new(),
    }
}

/// Natural sort order: `web.2` comes before `web.10`.
pub fn natural(a: &str, b: &str) -> Ordering {
    sort_keys(a).cmp(sort_keys(b))
}

/// Returns one sort key for each number and each other byte. Numbers compare by value, and then by their leading zeros.
fn sort_keys(text: &str) -> impl Iterator<Item = (u8, usize, &[u8], usize)> {
    let in_number = |a: &u8, b: &u8| a.is_ascii_digit() && b.is_ascii_digit();
    text.as_bytes().chunk_by(in_number).map(|chunk| {
        let first = if chunk[0].is_ascii_digit() {
            b'0'
        } else {
            chunk[0]
        };
        let zeros = chunk.iter().take_while(|byte| **byte == b'0').count();
        (first, chunk.len() - zeros, &chunk[zeros..], zeros)
    })
}

pub fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_as_in_docker() {
        let cases = [
            (-5, "Less than a second"),
            (0, "Less than a second"),
            (1, "1 second"),
            (59, "59 seconds"),
            (60, "About a minute"),
            (119, "About a minute"),
            (120, "2 minutes"),
            (3599, "59 minutes"),
            (3600, "About an hour"),
            (5399, "About an hour"),
            (5400, "2 hours"),
            (47 * 3600, "47 hours"),
            (48 * 3600, "2 days"),
            (14 * 86400, "2 weeks"),
            (60 * 86400, "2 months"),
            (730 * 86400, "2 years"),
        ];
        for (seconds, words) in cases {
            assert_eq!(duration(seconds), words, "{seconds}");
        }
    }

    #[test]
    fn sizes_read_as_in_docker() {
        assert_eq!(size(0, 3), "0B");
        assert_eq!(size(999, 3), "999B");
        assert_eq!(size(7_833_600, 3), "7.83MB");
        assert_eq!(size(1000, 3), "1kB");
        assert_eq!(size(999_999, 3), "1e+03kB");
        assert_eq!(binary_size(67_108_864), "64MiB");
        assert_eq!(binary_size(1_610_612_736), "1.5GiB");
        assert_eq!(binary_size(16_512_000_000_u64), "15.38GiB");
    }

    #[test]
    fn texts_are_cut_with_an_ellipsis() {
        assert_eq!(ellipsis("short", 30), "short");
        assert_eq!(ellipsis("abcdef", 5), "abcd…");
        assert_eq!(short_id("sha256:0123456789abcdef"), "0123456789ab");
        assert_eq!(capitalized("rUNNING"), "Running");
    }

    #[test]
    fn names_sort_by_their_numbers() {
        let mut names = ["web.10", "web.2", "api", "web.1", "web.02"];
        names.sort_by(|a, b| natural(a, b));
        assert_eq!(names, ["api", "web.1", "web.2", "web.02", "web.10"]);
    }

    #[test]
    fn go_times_keep_their_fraction() {
        assert_eq!(
            utc("2026-01-02T15:04:05.120Z".parse().unwrap()),
            "2026-01-02 15:04:05.12 +0000 UTC"
        );
        assert_eq!(
            go_time(unix(0), TimeZone::UTC),
            "1970-01-01 00:00:00 +0000 UTC"
        );
    }
}
