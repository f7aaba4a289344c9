//! Communication between nodes: identities, connections, framed sessions, retry delays, and the encoding of all stored
//! and transmitted values.
//!
//! Only [`codec`] uses `bincode`. Every frame has a size limit. A stream on the cluster port connects two nodes whose
//! certificates the same root signed. This crate has no policy: the manager decides who may join and what a request
//! means.

pub mod ca;
pub mod call;
pub mod clock;
pub mod cluster;
pub mod codec;
pub mod custom_root;
pub mod dial;
pub mod identity;
pub mod lock;
mod managers;
pub mod session;
pub mod stream;
#[cfg(test)]
mod testing;
pub mod token;
