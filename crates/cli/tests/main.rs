//! The program as its users see it.

#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod completion;
mod docker_bodies;
mod docker_containers;
mod files;
mod linking;
mod recorder;
mod reference;
