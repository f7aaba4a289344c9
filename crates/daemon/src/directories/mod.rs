//! The daemon's data root and exec root: validation, locking, and the swarm's files in them.

mod access;
mod error;
mod files;
mod keys;
pub(crate) mod layout;
mod open;
mod ownership;
mod removal;
mod swarm;
mod validate;

pub(crate) use self::{
    access::restrict,
    error::DirectoryError,
    files::{remove_file, write_atomically},
    open::{Directories, lock},
    removal::{foreign_mounts, remove},
};
