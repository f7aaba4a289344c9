//! The protocol of BuildKit (moby/buildkit), as the server speaks it with buildx and Compose, and as `shoal build` speaks it with the
//! server: messages, calls, and what a client lends to its builds.

pub mod directory;
pub mod grpc;
pub mod messages;
