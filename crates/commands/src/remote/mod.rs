//! Selects a daemon and connects to it: addresses, contexts and SSH.

pub(crate) mod address;
pub(crate) mod dialer;
pub(crate) mod managers;
mod race;
mod search;
pub(crate) mod ssh;
mod store;
mod target;

pub(crate) use self::{
    search::uses_fallback,
    store::{Context, DEFAULT, Store},
    target::{Reach, Selection, Target, TlsFlags, default_host, parse_list},
};
