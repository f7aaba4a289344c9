//! The replicated state of a cluster, and the commands that change it. This crate has no IO, clock or randomness.
//!
//! - [`State`]: ordered tables of objects, with the indexes that queries need. Copies are cheap.
//! - [`Command`]: the only way to change the state. All of its [`Change`]s take effect, or none.
//!
//! [`State::apply`] checks the preconditions and gives the same result on every manager, because ids and times are part of
//! the command and every table is ordered.

mod command;
mod object_change;
mod rejection;
mod state;
mod table;
mod volume_change;

pub use command::{Applied, Change, Command};
pub use object_change::ObjectChange;
pub use rejection::Rejection;
pub use state::{AddressOwner, Demand, State, migrate, snapshot::StoredObject, specs_of};
pub use table::Table;
pub use volume_change::VolumeChange;
