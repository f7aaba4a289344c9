//! Installed ("managed") volume plugins. Each runs in a container that is not listed, and serves the same protocol as an external
//! plugin.

mod blueprint;
mod commands;
mod config;
mod process;
pub(crate) mod store;

pub use self::{
    commands::PluginCommand,
    config::{Config, ConfigError, Privilege, Settings},
    store::Plugin,
};
