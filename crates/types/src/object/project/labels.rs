//! Derives the activities that clients record in the labels of services.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Activity, Remedy, Rename};
use crate::{Timestamp, spec::stack_of};

/// Marks a service that a rename holds. Its JSON has the fields of [`RenameMark`], and what the
/// client needs to start the service again.
pub const RENAME_LABEL: &str = "shoal-stack.rename";
/// Marks a service that waits for its data. The value identifies the Docker host.
pub const MIGRATION_LABEL: &str = "shoal-stack.migration";
/// The address of that host, as `ssh://HOST`. Clients of release 0.5.0 do not set it.
pub const MIGRATION_SOURCE_LABEL: &str = "shoal-stack.migration-source";
/// Marks a service of a stopped project. Its JSON has what the client needs to start it again.
pub const STOPPED_LABEL: &str = "shoal-stack.stopped";

/// This constraint and the next two hold a service whose mode has no number of replicas.
pub const RENAME_NO_NODE: &str = "node.id==project-renamed";
pub const MIGRATION_NO_NODE: &str = "node.id==migration-unfinished";
pub const STOPPED_NO_NODE: &str = "node.id==project-stopped";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RenamePhase {
    /// The new service's volumes may be incomplete.
    #[default]
    Copying,
    /// All volumes have arrived.
    Copied,
    /// The service has stopped in favour of the other project, which may still lack the data.
    Replaced,
    /// The rename was undone before the copy was complete.
    Cancelled,
}

impl RenamePhase {
    /// Returns whether the service keeps this phase after the rename or its undo.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Replaced | Self::Cancelled)
    }
}

/// The fields of [`RENAME_LABEL`] that decide the activity.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct RenameMark {
    /// The project's other name.
    pub other: String,
    pub phase: RenamePhase,
    /// The leader sets this before it removes the other project's services, which until then are
    /// the evidence that the rename has finished.
    pub finished: bool,
    /// An undo has stopped the service, so the other project lacks what it has written.
    pub undone: bool,
}

impl RenameMark {
    pub fn of(labels: &BTreeMap<String, String>) -> Option<Self> {
        serde_json::from_str(labels.get(RENAME_LABEL)?).ok()
    }
}

/// A service, as far as it affects a project's activity.
#[derive(Debug, Clone, Copy)]
pub struct Member<'a> {
    pub labels: &'a BTreeMap<String, String>,
    pub created_at: Timestamp,
    /// It is meant to have tasks: it is not held, is no job that runs once, and has not completed.
    pub is_active: bool,
}

/// Returns the activity that labels give to the project `name`, or [`Activity::Idle`].
///
/// `services` has those of the project and of its other name in a rename. It may have any others.
pub fn from_labels(name: &str, services: &[Member<'_>]) -> Activity {
    let has = |label: &str| members(services, name).any(|own| own.labels.contains_key(label));

    if let Some(activity) = rename_of(name, services) {
        activity
    } else if has(MIGRATION_LABEL) {
        Activity::Migrating
    } else if !has(STOPPED_LABEL) {
        Activity::Idle
    } else if members(services, name).any(|own| own.is_active) {
        Activity::PartlyStopped
    } else {
        Activity::Stopped
    }
}

fn members<'a>(services: &'a [Member<'a>], name: &'a str) -> impl Iterator<Item = &'a Member<'a>> {
    services
        .iter()
        .filter(move |service| stack_of(service.labels) == Some(name))
}

/// The services of one name in a rename.
struct Side<'a> {
    name: &'a str,
    /// The marks that refer to the other name.
    marks: Vec<RenameMark>,
    /// `None` if the name has no services.
    created_at: Option<Timestamp>,
}

impl<'a> Side<'a> {
    fn new(services: &[Member<'_>], name: &'a str, other: &str) -> Self {
        let marks = members(services, name).filter_map(|own| RenameMark::of(own.labels));
        Self {
            name,
            marks: marks.filter(|mark| mark.other == other).collect(),
            created_at: members(services, name).map(|own| own.created_at).min(),
        }
    }

    fn has(&self, test: impl Fn(RenamePhase) -> bool) -> bool {
        self.marks.iter().any(|mark| test(mark.phase))
    }

    /// The new name ranks higher. In an undo, both can be replaced, and only their ages differ.
    fn rank(&self) -> (bool, bool, Option<Timestamp>, &str) {
        let is_copy = self.has(|phase| phase != RenamePhase::Replaced);
        (is_copy, self.marks.is_empty(), self.created_at, self.name)
    }
}

fn rename_of(name: &str, services: &[Member<'_>]) -> Option<Activity> {
    // The new services are created before the old ones get their marks.
    let claimant = services.iter().find_map(|service| {
        let mark = RenameMark::of(service.labels)?;
        stack_of(service.labels).filter(|_| mark.other == name && !mark.phase.is_final())
    });
    let marked = members(services, name).find_map(|own| RenameMark::of(own.labels));
    let other = marked.as_ref().map(|mark| &*mark.other).or(claimant)?;

    let mut sides = [(name, other), (other, name)].map(|(a, b)| Side::new(services, a, b));
    sides.sort_by(|a, b| a.rank().cmp(&b.rank()));
    let [old, new] = sides;

    let is_pending = new.has(|phase| !phase.is_final());
    let is_undoing = new.has(RenamePhase::is_final) && (is_pending || !old.marks.is_empty());
    let is_orphaned = new.created_at.is_none() && !old.marks.iter().any(|mark| mark.finished);
    let remedy = if is_pending && old.created_at.is_none() {
        Remedy::Remove
    } else if is_undoing || is_orphaned {
        Remedy::Undo
    } else if is_pending {
        Remedy::Continue
    } else {
        let to = other.to_owned();
        return Some(Activity::Renamed { to });
    };

    Some(Activity::Renaming(Rename {
        from: old.name.to_owned(),
        to: new.name.to_owned(),
        remedy,
    }))
}
