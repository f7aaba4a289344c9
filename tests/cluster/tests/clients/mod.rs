//! The Engine API as Docker's clients and other tools use it.

mod ansible_slow;
mod api_versions;
mod cli_parity;
mod docker_api;
pub(crate) mod docker_cli;
mod error_hints;
mod every_manager;
mod older_docker;
mod openapi;
pub(crate) mod python_sdk;
mod round_trips;
mod tolerance;
mod tools;
