//! The operations that callers plan, show and apply.

pub(crate) mod adjust;
pub(crate) mod adopt;
mod apply;
pub(crate) mod deploy;
pub(crate) mod images;
pub(crate) mod preview;
pub(crate) mod rename;
pub(crate) mod restore;
pub(crate) mod rollback;
pub(crate) mod undeployed;
pub(crate) mod variables;
