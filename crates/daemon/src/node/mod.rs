//! A node: its agent, and its membership in a swarm if it has one. The `swarm` commands start here.

mod admission;
mod error;
mod init;
mod join;
mod lifecycle;
mod nat;
mod state;

pub use self::nat::{check_nat, source_address};
pub(crate) use self::{
    admission::JoinParams,
    error::{InitError, JoinError, LeaveError},
    lifecycle::is_host_shutting_down,
    state::{Node, PendingJoin},
};
