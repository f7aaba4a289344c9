//! Both ends of BuildKit's protocol (moby/buildkit).
//!
//! A build uses two gRPC connections. On the first, the client calls the daemon to start the build and follow its progress. On
//! the second, the *session*, the daemon calls the client to fetch files, secrets and registry logins, and to deliver the
//! result.
//!
//! [`client`] is used by `shoal build`. The `server` module requires the `server` feature, and serves `shoal build`, buildx and
//! Compose.

pub mod client;
mod content;
pub mod directory;
pub mod grpc;
pub mod messages;
pub mod metadata;
pub mod protocol;
#[cfg(feature = "server")]
pub mod server;
