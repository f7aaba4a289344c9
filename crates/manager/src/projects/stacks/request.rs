//! The lifetime that a deployment or a fork asks for.

use std::time::Duration;

/// The lifetime that a deployment asks for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Lifetime {
    #[default]
    Unchanged,
    Unlimited,
    Limited(Duration),
}

#[derive(Debug, Clone, Copy, Default)]
pub struct LifetimeRequest {
    pub wanted: Lifetime,
    /// The default and the maximum of the caller's token.
    pub limit: Option<Duration>,
}

pub(super) fn as_flag(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let mut units = [(86_400, 'd'), (3600, 'h'), (60, 'm')].into_iter();
    let (size, unit) = units
        .find(|(size, _)| seconds.is_multiple_of(*size))
        .unwrap_or((1, 's'));
    format!("{}{unit}", seconds / size)
}
