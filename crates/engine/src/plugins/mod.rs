//! Installed ("managed") volume and log plugins. Each runs in a container that is not listed, and serves the same protocol as an
//! external plugin.

mod blueprint;
mod commands;
mod config;
mod files;
mod process;
pub(crate) mod store;

pub use self::{
    commands::PluginCommand,
    config::{Config, ConfigError, Kind, Privilege, Settings},
    store::Plugin,
};
