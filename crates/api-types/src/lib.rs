//! Docker's Engine API in types, for those who ask and those who answer: its JSON, what that means in the stored types, its
//! streams, and a client.
//!
//! What it keeps true:
//! - [`wire`] holds what Docker's clients send and expect, byte for byte. Nothing of it is stored: the
//!   stored types are `shoal-types`, and [`convert`] goes both ways between the two.
//! - A request that can never work is refused by the name of its field, before it is sent where a client asks, and by the
//!   engine in any case.

#![expect(
    clippy::zero_sized_map_values,
    reason = "Docker's JSON has maps of empty objects where it means sets"
)]

pub mod client;
pub mod convert;
mod keys;
pub mod wire;

pub use keys::DetachKeys;

/// The version that tools see: the Docker release whose API this crate speaks, with Shoal's version as build metadata.
///
/// The suffix has no dots because cAdvisor refuses a version string with more than one `X.Y.Z` in it.
pub const DOCKER_VERSION: &str = concat!(
    "28.5.2+shoal-",
    env!("CARGO_PKG_VERSION_MAJOR"),
    "-",
    env!("CARGO_PKG_VERSION_MINOR"),
    "-",
    env!("CARGO_PKG_VERSION_PATCH"),
);
