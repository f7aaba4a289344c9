//! Both ends of BuildKit's protocol (moby/buildkit).
//!
//! A build uses two gRPC connections. On the first, the client calls the daemon to start the build and follow its progress. On
//! the second, the *session*, the daemon calls the client for files, secrets and registry logins, and to send it the result.
//!
//! [`client`] is used by `shoal build`. `server`, behind the feature of the same name, serves
//! `shoal build`, buildx and Compose.

pub mod client;
pub mod directory;
pub mod grpc;
pub mod messages;
pub mod metadata;
pub mod protocol;
#[cfg(feature = "server")]
pub mod server;
