//! Formats numbers, sizes and durations.

use shoal_api_types::wire;
pub(super) use shoal_project::text::human::plural;

#[expect(clippy::cast_precision_loss, reason = "the result is only displayed")]
pub(super) fn float(value: u64) -> f64 {
    value as f64
}

/// Returns the seconds since the epoch, or 0 for the zero time.
pub(super) fn seconds(time: wire::Time) -> i64 {
    time.to_jiff().map_or(0, jiff::Timestamp::as_second)
}

/// Formats a number with one decimal below 10, and none otherwise.
pub(super) fn number(value: f64) -> String {
    let decimals = usize::from(value < 9.95);
    let text = format!("{value:.decimals$}");
    text.trim_end_matches(".0").to_owned()
}

/// Formats a fraction as a percentage. For CPU usage, 100% is one CPU, as in `shoal stats`.
pub(super) fn percent(fraction: f64) -> String {
    format!("{}%", number(fraction * 100.0))
}

pub(super) fn cpus(nano_cpus: u64) -> f64 {
    float(nano_cpus) / 1e9
}

pub(super) fn bytes(mut value: f64) -> String {
    for unit in ["B", "KiB", "MiB", "GiB"] {
        if value < 1023.5 {
            return format!("{} {unit}", number(value));
        }
        value /= 1024.0;
    }
    format!("{} TiB", number(value))
}

pub(super) fn size(value: u64) -> String {
    bytes(float(value))
}

pub(super) fn duration(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => format!("{} min", seconds / 60),
        3600..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

pub(super) fn latency(milliseconds: f32) -> String {
    match f64::from(milliseconds) {
        short if short < 999.5 => format!("{} ms", number(short)),
        long => format!("{} s", number(long / 1000.0)),
    }
}

/// Names one version of an image. All builds of a project have the same tag.
pub(super) fn image(name: &str, digest: &str) -> String {
    match digest.split_once(':') {
        Some((_, hex)) => format!("{name}@{hex:.8}"),
        None => name.to_owned(),
    }
}

/// Formats an offset from the present. It has no seconds, because an unchanged view is not rendered every second.
pub(super) fn relative(offset: i64) -> String {
    match offset {
        ..=-60 => format!("{} ago", duration(offset.unsigned_abs())),
        -59..=1 => "just now".to_owned(),
        2..60 => "within 1 min".to_owned(),
        // Otherwise three days would become two after a second.
        _ => format!(
            "in {}",
            duration(offset.unsigned_abs() + (offset.unsigned_abs() / 100).min(3600))
        ),
    }
}

/// Turns an API state such as `rollback_paused` into `Rollback paused`.
pub(super) fn label(state: &str) -> String {
    let mut letters = state.chars().map(|c| if c == '_' { ' ' } else { c });
    let first = letters.next().map(|c| c.to_ascii_uppercase());
    first.into_iter().chain(letters).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_rounded_into_the_next_unit() {
        assert_eq!(size(0), "0 B");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size((1 << 20) - 1), "1 MiB");
        assert_eq!(size(100 << 30), "100 GiB");
        assert_eq!(percent(0.0996), "10%");
        assert_eq!(percent(0.004), "0.4%");
    }

    #[test]
    fn times_are_relative_in_both_directions() {
        assert_eq!(
            [-259_200, -60, -59, 30, 7200].map(relative),
            [
                "3 days ago",
                "1 min ago",
                "just now",
                "within 1 min",
                "in 2 h"
            ]
        );
    }
}
