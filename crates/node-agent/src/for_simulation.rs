//! The deciding parts of an agent for a simulation that brings its own time, kernel and network. It is
//! no interface: it changes with what it shows.

pub use crate::{
    network::{Nodes, desired, gone},
    restart::{alone, with_own_statuses},
    session::{Outbox, succeed},
    task::machine::{Action, Container, Transition, decide},
};
