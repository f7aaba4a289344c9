//! The client's end of the protocol.

mod control;
mod session;
mod ssh_agent;

pub use self::{
    control::Builder,
    session::{Archive, Directories, Logins, Receiver, Selection, Session},
};
