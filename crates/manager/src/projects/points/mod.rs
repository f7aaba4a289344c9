//! Restore points: the state of a project at one moment, and the return to it.
//!
//! `capture` takes the data, and `project` the objects. `local` has the points that stay on the
//! nodes, and `backups` the others. `select` chooses one, `restore` returns to it, and `describe`
//! shows that plan. `copies` turns a capture into the volumes of a fork, and `past` gives it those of a point. `donation` moves
//! the data of a fork into its source. `select`, `restore`, `project`, `local` and `describe` perform no IO.

mod capture;
pub(crate) mod copies;
mod describe;
mod donation;
mod loaded;
pub(crate) mod local;
mod past;
pub(crate) mod project;
mod requests;
pub(crate) mod restore;
mod run;
mod select;
mod stopped;

pub(crate) use self::{capture::capture, past::Past, run::run};
pub use self::{
    local::Coverage,
    requests::{Plan, Request},
    select::{Listed, Selector},
};
