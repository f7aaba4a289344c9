//! Remembers what the services of each project do, and finds what they no longer do.
//!
//! `subject` decides what to ask the nodes, `compare` compares one answer with its baseline, and
//! `verdict` judges the whole project. `run` has the requests, for clients and after restarts.

mod compare;
pub(crate) mod run;
mod subject;
#[cfg(test)]
mod tests;
pub(crate) mod unmounted;
mod verdict;
pub mod writers;

pub(crate) use self::run::{check, run};
pub use self::{
    subject::Request,
    verdict::{Finding, Sighting, Verdict},
};
