//! What the engine reports while it works.

/// The progress of one line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fraction {
    pub(crate) current: u64,
    pub(crate) total: u64,
    /// Whether to show the two numbers as sizes after the bar.
    pub(crate) counts: bool,
}
