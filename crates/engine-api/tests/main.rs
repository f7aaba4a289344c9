//! The API, by its own client and by others. One program for all: linking dozens takes minutes.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod api;
mod common;
mod docker_cli;
mod managers;
mod membership;
mod routes;
