//! The client's end of the protocol.

mod blobs;
mod control;
mod session;
mod ssh_agent;

pub use self::{
    blobs::CacheDirectory,
    control::Builder,
    session::{Archive, Directories, Logins, Receiver, Selection, Session},
};
