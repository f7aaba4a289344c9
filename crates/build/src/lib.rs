//! Builds images from Dockerfiles.
//!
//! [`parse`] reads a Dockerfile, `plan` selects its stages, and the engine runs each step: `RUN` as a container, `COPY` and `ADD`
//! as an archive that becomes a layer. Invariants:
//!
//! - The result of a step is cached under a key that covers all its inputs.
//! - Dropping a build stops it at once. Its temporary files are removed then, or when the daemon next starts.
//! - Paths cannot escape from a context or an image, because [`shoal_engine::Tree`] resolves them.
//!
//! The crate does not use HTTP or gRPC. It reaches the client through [`Client`] and [`Credentials`].
//!
//! A Dockerfile is untrusted. It gets only the access that its client grants, within the bounds in
//! `limits`.

mod agent;
mod ancestors;
mod blocking;
mod builder;
mod built;
mod cache_mounts;
mod cache_source;
mod check;
mod chmod;
mod classic;
mod client;
mod context;
mod context_paths;
mod copy;
mod copy_step;
mod definition;
mod error;
mod fetch;
mod git;
mod images;
mod layer;
mod limits;
mod mount_source;
mod mounts;
mod options;
pub mod parse;
mod path;
mod plan;
mod platforms;
mod prune;
mod reclaim;
mod remote;
mod request;
mod run;
mod settings;
mod stack_scope;
mod stages;
mod state;
mod step_cache;
mod steps;
mod text;
mod units;

pub use shoal_engine::image::pattern;

pub use self::{
    ancestors::lineage,
    builder::{build, check_for},
    built::Built,
    cache_source::CacheSource,
    check::{Checked, Rule, VariablesOf, Warning, check},
    client::{Client, Credentials, Event, NoCredentials, StepId, missing_agent},
    context::{Context, Contexts},
    definition::{IGNORE_FILE, read_dockerfile, read_ignored, read_ignored_for},
    error::BuildError,
    git::{GitAccess, git_login, isolate_git},
    limits::DOCKERFILE_MAX,
    options::{parse_extra_host, parse_network, parse_tags},
    parse::Lines,
    platforms::Machine,
    prune::{CacheEntry, CacheFilter, Pruned, SpaceLimits, cache_entries, prune},
    remote::{receive_context, remote_context, remote_files, without_ignored},
    request::{NoCache, Request, StackScope},
    text::without_login,
};
