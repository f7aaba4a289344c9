//! The daemon's end of the protocol: `Control` for a build as a whole, and the `LLBBridge` gateway for its frontend.
//!
//! There is no LLB solver. The only frontend is the one for Dockerfiles, and it calls [`shoal_build`] directly.

mod build_client;
mod builds;
mod cache;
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
