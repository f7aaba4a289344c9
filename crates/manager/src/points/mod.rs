//! Restore points: the state of a project at one moment.

mod capture;

pub(crate) use self::capture::{CaptureLocks, capture};
