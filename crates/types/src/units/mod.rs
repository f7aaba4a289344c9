//! Parses sizes and durations.
//!
//! Labels and driver options are stored as text, and nodes of older releases parse that text too.
//! A new form in one of them therefore needs a [feature level](crate::format::FeatureLevel).

mod duration;
mod size;

pub use duration::{DurationError, go_duration, interval, label_duration};
pub use size::{Base, SizeError, size};
