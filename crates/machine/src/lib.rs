//! Creates and deletes servers at a provider. Only the client uses this crate, so a provider's token never reaches a cluster.
//!
//! The labels of the servers are the only record. Every operation derives its next step from them, so any client can continue
//! an interrupted one, and servers without them are never changed.

mod driver;
mod error;
mod host_key;
pub mod lifecycle;
pub mod login;
mod model;
mod program;
mod providers;

pub use self::{
    driver::Driver,
    error::{MachineError, Result},
    model::{Hardware, Machine, Order, Quote, Status, check_name, label},
    providers::{configured, open},
};
