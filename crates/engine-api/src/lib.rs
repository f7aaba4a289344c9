//! The Docker Engine API: its routes and streams.
//!
//! What it keeps true:
//! - It decides nothing. A request is parsed, checked as far as its own text allows, and handed to
//!   the manager's `Control` or to the node's engine; the answer is translated back.
//! - What Shoal cannot do yet is refused by name (400 or 501), never dropped in silence.
//! - A stream ends when its client goes away, and holds a bounded amount of memory however slow it is.

#![expect(
    clippy::zero_sized_map_values,
    reason = "Docker's JSON has maps of empty objects where it means sets"
)]

mod convert;
mod node_info;
mod server;
pub mod swarm;

use shoal_api_types::wire;

pub use node_info::NodeInfo;
pub use server::{Api, Backend, Listener, Permission, serve, serve_stream};
