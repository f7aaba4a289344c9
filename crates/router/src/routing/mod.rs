//! The table in the form that requests use, shared by all threads.

pub(crate) mod activity;
pub(crate) mod auth;
pub(crate) mod certificates;
pub(crate) mod group;
pub(crate) mod options;
pub(crate) mod pages;
pub(crate) mod path;
pub(crate) mod rate;
pub(crate) mod silence;
pub(crate) mod snapshot;
pub(crate) mod target;
