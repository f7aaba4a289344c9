//! Tests of the API with Shoal's client and with others. They share one binary to save link time.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod api;
mod common;
mod docker_cli;
mod managers;
mod membership;
mod routes;
