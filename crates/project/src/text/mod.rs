//! Formats values for plans and messages.

pub mod human;
pub mod number;
pub mod printable;
pub mod shell;
pub mod tabs;
