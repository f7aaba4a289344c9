//! Plans the changes of stored variables.

pub(crate) mod change;
pub(crate) mod kept;
pub(crate) mod recipients;
pub mod set;
pub mod unset;
