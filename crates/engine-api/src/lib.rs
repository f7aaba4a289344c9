//! The Docker Engine API: its routes and streams.
//!
//! Invariants:
//! - A handler parses and validates a request, passes it to the manager's `Control` or to the node's engine, and converts the
//!   result.
//! - An unsupported feature is refused by name (400 or 501), never ignored silently.
//! - A stream ends when its client disconnects, and uses bounded memory however slow the client is.

#![expect(
    clippy::zero_sized_map_values,
    reason = "Docker's JSON has maps of empty objects where it means sets"
)]

mod convert;
mod node_info;
mod server;
pub mod swarm;

pub use node_info::NodeInfo;
pub use server::{
    Api, Backend, Listener, NodeRegistries, Peer, RoutedPage, is_serving_client, serve,
    serve_stream, serve_tokens,
};
use shoal_api_types::wire;
