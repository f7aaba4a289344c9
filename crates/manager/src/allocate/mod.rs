//! Allocates addresses, ports and subnets.
//!
//! An address belongs to one task or service at a time. Addresses are allocated round-robin, so a released one is not
//! reused while others are free. A service keeps its addresses and ports as long as its spec requests them.
//! `State::apply` checks every allocation again.

mod addresses;
mod creation;
mod error;
mod ports;
mod subnets;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    addresses::{Allocator, BRIDGE},
    creation::creation,
    ports::publishes_ingress,
    subnets::{Claim, LAST_VNI, free_subnet, free_vni},
};
