//! The decisions that a node takes about its own swarm membership, as pure functions.
//!
//! [`role::decide`] covers joining, promotion, demotion and certificate renewal; [`leave::decide`] covers leaving. Each
//! returns one step. The daemon executes the steps over TLS and on disk, and the simulation executes them on a model.

pub mod leave;
pub mod role;
