//! Images from Dockerfiles.
//!
//! A Dockerfile is read ([`parse`]), its stages are chosen (`plan`), and each step is done by the engine: `RUN` as a container,
//! `COPY` and `ADD` as an archive that becomes a layer. What this crate keeps true:
//!
//! - What a step left is kept under a key made of everything that went into it, and used again wherever the key is the same.
//! - A build that is dropped ends at once. What it made in vain goes with it, or with the next start of the daemon.
//! - Paths of a context or an image lead nowhere else: they are followed by [`shoal_engine::Tree`].
//!
//! It knows no HTTP and no gRPC: files, secrets and progress pass through a [`Client`].

mod agent;
mod builder;
mod built;
mod caches;
mod check;
mod chmod;
mod client;
mod context;
mod copy;
mod copying;
mod definition;
mod error;
mod fetch;
mod git;
mod images;
mod layer;
mod limits;
mod mounts;
pub mod parse;
mod plan;
mod prune;
mod remote;
mod reuse;
mod run;
mod settings;
mod stages;
mod state;
mod steps;
mod used;
mod work;

pub use shoal_engine::image::pattern;
use shoal_engine::image::words;

pub use self::{
    agent::Agent,
    builder::{NoCache, Request, build, check_for},
    built::Built,
    check::{Checked, Rule, VariablesOf, Warning, check, excerpt},
    client::{Client, Event, StepId},
    context::{Context, Contexts},
    definition::{IGNORE_FILE, read_dockerfile, read_ignored, read_ignored_for},
    error::BuildError,
    git::GitAccess,
    limits::DOCKERFILE_MAX,
    parse::Lines,
    prune::{Choice, Kept, Pruned, Room, kept, prune},
    remote::{is_remote, leave_out, remote_context, remote_files, without_login},
};
