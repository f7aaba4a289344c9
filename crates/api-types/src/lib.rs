//! Docker's Engine API, for clients and the server: its JSON types, their conversion to the stored types, its streams, and a
//! client.
//!
//! [`wire`] matches exactly what Docker's clients send and expect. These types are never stored: [`convert`] translates them
//! to and from the types of `shoal-types`.
//!
//! A request that can never work is refused with the name of the invalid field. The server always checks this, and clients
//! can check it before sending.

#![expect(
    clippy::zero_sized_map_values,
    reason = "Docker's JSON has maps of empty objects where it means sets"
)]

pub mod channel;
pub mod client;
pub mod convert;
mod keys;
pub mod percent;
pub mod wire;

pub use keys::DetachKeys;

/// The version reported to tools: the Docker release whose API this crate implements, with Shoal's version as build metadata.
///
/// The suffix has no dots because cAdvisor refuses a version string with more than one `X.Y.Z` in it.
pub const DOCKER_VERSION: &str = concat!(
    "29.7.2+shoal-",
    env!("CARGO_PKG_VERSION_MAJOR"),
    "-",
    env!("CARGO_PKG_VERSION_MINOR"),
    "-",
    env!("CARGO_PKG_VERSION_PATCH"),
);
