//! Exposes the agent's pure decision functions to the simulation, which supplies its own time, kernel and network. This is not
//! a stable interface.

pub use crate::{
    network::{NameCache, Nodes, desired, gone},
    outbox::Outbox,
    pass::{Effect, Progress, View, WorkerView, pass},
    restart::{needs_manager, with_own_statuses},
    session::succeed,
    task::machine::{Action, Container, Transition, decide},
};
