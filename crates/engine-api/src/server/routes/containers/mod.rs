//! The containers of this node: standalone containers and those of tasks.

mod endpoints;
pub(super) mod exec;
mod exec_drain;
pub(super) mod files;
pub(super) mod inspect;
pub(super) mod lifecycle;
mod links;
mod list;
mod mounts;
mod ports;
mod request;
pub(super) mod stats;
mod status;
pub(super) mod streams;
pub(super) mod websocket;

pub(crate) use self::{
    endpoints::network_members,
    list::{list, summaries},
};
