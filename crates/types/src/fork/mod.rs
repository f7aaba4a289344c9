//! Turns the services and networks of a stack into those of its fork.
//!
//! Nothing in a fork can change its source or reach the outside. [`Fork::service`] and
//! [`Fork::network`] adapt each setting to that rule, or refuse it. They are idempotent, so the
//! leader checks a later write by adapting it and comparing the result.
//!
//! The patterns name every field, so a new field does not compile until it is decided here.

mod admit;
mod mounts;
mod names;
mod network;
mod pace;
mod service;
mod task;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    path::PathBuf,
};

use serde::{Deserialize, Serialize};

pub(crate) use self::mounts::is_readable;
pub use self::{
    mounts::{COPY_SUBPATH, host_paths, path_of, resolved},
    names::service_id,
    pace::max_stop_grace,
    service::changes,
    task::needs_bridge,
};
pub use crate::labels::FORK_LABEL as LABEL;
use crate::{NetworkId, ObjectId};

type Labels = BTreeMap<String, String>;

/// Returns the source of the fork that has a service with these labels.
pub fn source_of(labels: &Labels) -> Option<&str> {
    labels.get(LABEL).map(String::as_str)
}

/// The settings that determine the objects of a fork.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fork {
    pub source: String,
    pub name: String,
    /// A spec that was written for the fork may have routes. The source's are always dropped.
    pub keeps_routes: bool,
    pub is_rehearsal: bool,
    /// The [`host_paths`] that are copied. Any other path of data starts empty.
    pub paths: BTreeSet<PathBuf>,
    /// Those of `paths` whose files are at the top of their volume, as in a restore point.
    pub restored_paths: BTreeSet<PathBuf>,
    /// The source's volumes and host paths that start empty.
    pub empty: BTreeSet<String>,
    pub setup: Setup,
}

/// How the services of a rehearsal differ from those of its source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Setup {
    /// The other stacks whose services and data are copied too.
    pub include: Vec<String>,
    /// The full names of the services that are not copied.
    pub exclude: Vec<String>,
    /// The variables that the source's services get.
    pub environment: BTreeMap<String, String>,
    /// The stack whose data the source's services get instead of their own. They start without
    /// tasks, because that data needs to be prepared first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub donor: Option<String>,
}

/// The fork's objects, by the IDs of the source's. Other references stay as they are.
#[derive(Debug, Clone, Default)]
pub struct Ids {
    pub networks: BTreeMap<NetworkId, NetworkId>,
    /// Secrets and configs, each with its name.
    pub files: BTreeMap<ObjectId, (ObjectId, String)>,
    /// The network for the services that [name none](needs_bridge).
    pub bridge: Option<NetworkId>,
}

/// A setting that a fork cannot have.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message} ({field})")]
pub struct Refusal {
    pub field: String,
    pub message: String,
}

impl Refusal {
    fn new(field: &str, action: impl Display, fix: impl Display) -> Self {
        Self {
            field: field.to_owned(),
            message: format!("a fork cannot {action}: {fix}"),
        }
    }

    fn of(mut self, kind: &str, name: &str) -> Self {
        self.message = format!("{kind} {name}: {}", self.message);
        self
    }
}

/// Refuses the first setting that is present. Each has its field, and what it would do.
fn refuse_any(settings: &[(bool, &str, &str)], fix: &str) -> Result<(), Refusal> {
    match settings.iter().find(|(is_set, ..)| *is_set) {
        Some((_, field, action)) => Err(Refusal::new(field, action, fix)),
        None => Ok(()),
    }
}
