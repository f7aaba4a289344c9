//! The web page. It is a client of the API with the viewer's token, and has no privileges of its own.
//!
//! `views`, `terminal` and `patch` are pure. `server` does all IO.

mod action;
mod deployer;
mod location;
mod log_filter;
mod patch;
mod query;
mod server;
mod terminal;
mod views;

pub use self::{
    deployer::finish_rollbacks,
    server::{Attempt, Body, Gate, LocalServer, Site, is_page_path},
};
