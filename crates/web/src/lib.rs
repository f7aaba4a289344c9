//! The web page. It is a client of the API with the viewer's token, and has no privileges of its own.
//!
//! `views`, `terminal` and `patch` are pure. `server` and `jobs` do all IO.

mod action;
mod deployer;
mod job;
mod jobs;
mod location;
mod log_filter;
mod patch;
mod query;
mod server;
mod terminal;
mod threads;
mod views;

pub use self::{
    server::{Attempt, Body, Gate, LocalServer, Site, is_page_path},
    threads::finish_operations,
};
