//! Formats values for plans and messages.

pub(crate) mod human;
pub(crate) mod number;
pub(crate) mod printable;
pub(crate) mod shell;
pub mod tabs;
