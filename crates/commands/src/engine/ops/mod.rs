//! The operations that callers plan, show and apply.

pub(crate) mod adopt;
pub(crate) mod deploy;
pub(crate) mod images;
pub(crate) mod preview;
pub(crate) mod rename;
pub(crate) mod restore;
pub(crate) mod rollback;
pub(crate) mod undeployed;
pub(crate) mod variables;
