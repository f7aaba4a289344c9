//! Volumes, databases and storage drivers.

mod archives;
mod archives_slow;
mod attributes;
mod copies;
pub(crate) mod databases;
mod databases_slow;
mod doors;
mod guards;
mod moves;
mod moves_slow;
mod plugins;
mod policies_slow;
pub(crate) mod storage_drivers;
