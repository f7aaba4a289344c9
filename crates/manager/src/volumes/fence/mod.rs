//! Decides which tasks must stop or wait, so that none writes to the wrong copy.

pub(crate) mod guests;
pub(crate) mod servers;
pub(crate) mod writers;
