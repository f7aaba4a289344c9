//! The list of problems: everything that needs an operator's attention, each with its cause and a command that helps.
//!
//! [`Tracker::update`](tracker::Tracker::update) is a pure function of the state, the measurements and the time. The
//! leader's loop in `run` publishes its result, which the API, the alerts and the metrics read.

mod anonymous;
mod backups;
mod checks;
mod cluster;
mod databases;
mod deployments;
mod failures;
mod faults;
pub(crate) mod findings;
mod follow;
mod groups;
mod hosts;
mod kills;
mod limits;
mod memory;
pub(crate) mod problem;
mod projects;
mod protection;
mod reboots;
mod responses;
mod restore;
mod room;
mod routes;
mod run;
mod services;
mod spread;
mod stacks;
mod tasks;
#[cfg(test)]
mod tests;
mod time;
mod tokens;
mod tracker;
mod unsaved;
mod updates;
mod volumes;

pub use self::{
    problem::{Problem, ProblemKind, Problems},
    tasks::abandoned_tasks,
};
pub(crate) use self::{
    run::{refresh, run},
    time::{MAX_TIME_AHEAD, manager_ahead},
    tracker::Tracker,
};
