//! The marks of the temporary services and networks of `shoal doctor --containers`.

/// The start of their names.
pub const PREFIX: &str = "shoal-check-";
/// The label that has the number of seconds after which the leader removes them.
pub const LIFETIME_LABEL: &str = "shoal.check.lifetime";
