//! The operations that callers plan, show and apply.

pub mod adjust;
pub mod adopt;
mod apply;
pub mod backup;
pub mod control;
pub mod copy_data;
pub mod deploy;
pub mod follow;
pub mod images;
pub mod maintenance;
pub mod migrations;
pub mod preview;
pub mod remove;
pub mod rename;
pub mod restore;
pub mod rollback;
pub mod settle;
pub mod undeployed;
pub mod variables;
pub mod volumes;
