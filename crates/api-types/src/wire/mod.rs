//! Docker's JSON, as Go's `api/types` write and read it.
//!
//! Every JSON name is spelled out, because Docker mixes `ID`, `Id` and `IDs`. A field marked `omitempty` is left out when it is
//! empty, as in Go; all others are always present. Reading goes through [`json::from_slice`], which, like Go, accepts keys in
//! any case, `null` for any field, and unknown fields.
//!
//! Go's `int64` fields are `i64` here, so that a negative value is rejected with Docker's own message instead of a parse error.
//! Durations are in nanoseconds.

mod alert;
mod audit;
mod backup;
mod checks;
mod common;
mod container;
mod deployment;
pub mod docker_phrases;
mod error;
mod event;
mod failover;
mod files;
mod follow;
mod forge;
mod history;
mod image;
pub mod json;
mod log;
mod measure;
mod network;
mod node;
mod one_off;
mod overview;
mod plugin;
mod point;
mod recovery;
mod route;
pub mod schema;
mod secret;
mod service;
mod snapshot;
mod stack;
mod state;
mod stats;
mod swarm;
mod system;
mod task;
mod team;
mod time;
mod token;
mod traffic;
mod updates;
mod usage;
mod variable;
mod volume;
mod whole;

pub use self::{
    alert::*,
    audit::*,
    backup::*,
    checks::*,
    common::{Map, Version},
    container::*,
    deployment::*,
    error::*,
    event::*,
    failover::*,
    files::*,
    follow::*,
    forge::*,
    history::*,
    image::*,
    log::*,
    measure::*,
    network::*,
    node::*,
    one_off::*,
    overview::*,
    plugin::*,
    point::*,
    recovery::*,
    route::*,
    secret::*,
    service::*,
    snapshot::*,
    stack::*,
    state::*,
    stats::*,
    swarm::*,
    system::*,
    task::*,
    team::*,
    time::*,
    token::*,
    traffic::*,
    updates::*,
    usage::*,
    variable::*,
    volume::*,
    whole::whole,
};
