//! The values that describe a project, its cluster and a change.

pub(crate) mod changes;
pub(crate) mod desired;
pub(crate) mod event;
pub(crate) mod existing;
pub(crate) mod file_keys;
pub(crate) mod file_reference;
pub(crate) mod forecast;
pub(crate) mod hazard;
pub(crate) mod held;
pub(crate) mod history;
pub(crate) mod internals;
pub(crate) mod journal;
pub(crate) mod notes;
pub(crate) mod order;
pub(crate) mod places;
pub(crate) mod pre_start;
pub(crate) mod program;
pub(crate) mod reference;
pub(crate) mod route;
pub(crate) mod service_list;
pub(crate) mod settings;
pub(crate) mod sources;
pub(crate) mod spec;
pub(crate) mod stack;
pub(crate) mod step;
pub(crate) mod variables;
