//! The daemon's end of the protocol. The `Control` service manages whole builds, and the `LLBBridge` gateway runs the frontend.
//!
//! Shoal has no solver for LLB, BuildKit's build graph format. The only frontend is the one for Dockerfiles, and it calls
//! [`shoal_build`] directly.

mod build_client;
mod builds;
mod cache;
mod cache_directory;
mod cache_transfer;
mod context_cache;
mod control;
mod export;
mod frontend;
mod options;
mod progress;
mod receive;
mod remote;
mod send;
mod service;
mod session;
mod state;
mod uploads;

pub use self::{
    service::Update,
    state::{Events, LimitCheck, Server},
    uploads::UPLOAD_PREFIX,
};
