//! Restore points: the state of a project at one moment, and the return to it.
//!
//! `capture` takes the data, and `project` the objects. `local` has the points that stay on the
//! nodes, and `backups` the others. `select` chooses one, `restore` returns to it, and `describe`
//! shows that plan. `copies` turns a capture into the volumes of a fork. Only `capture`, `copies`,
//! `requests` and `run` perform IO.

mod capture;
pub(crate) mod copies;
mod describe;
pub(crate) mod local;
pub(crate) mod project;
mod requests;
pub(crate) mod restore;
mod run;
mod select;
mod stopped;

pub(crate) use self::{capture::capture, run::run};
pub use self::{
    local::Coverage,
    requests::{Plan, Request},
    select::{Listed, Selector},
};
