//! Adapts the shared parsers of durations and sizes to Dockerfiles.

use std::time::Duration;

use shoal_types::units::{self, Base};

/// Parses a duration that is not negative.
pub(crate) fn duration(text: &str) -> Option<Duration> {
    let nanos = units::go_duration(text).ok()?;
    u64::try_from(nanos).ok().map(Duration::from_nanos)
}

/// Parses a size. Surrounding spaces and units such as `Mi` are also valid here.
pub(crate) fn bytes(text: &str) -> Option<u64> {
    let text = text.trim().trim_end_matches(['b', 'B']);
    units::size(text.trim_end_matches(['i', 'I']), Base::Binary).ok()
}
