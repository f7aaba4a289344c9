//! Derives the hold of a project from the labels with which clients held its services.
//!
//! A client scaled such a service to 0, or gave it a constraint that no node meets. It moved the
//! settings that create tasks or attract requests into a label, as JSON.

use std::collections::BTreeMap;

use serde::Deserialize;
use shoal_types::{
    Timestamp,
    object::{
        Service,
        project::{Held, Hold, LeftData, Migration, RenamePhase, Renaming},
    },
    spec::{ServiceMode, stack_of},
};

use super::labelled_services;
use crate::State;

pub const STOPPED_LABEL: &str = "shoal-stack.stopped";
pub const RENAME_LABEL: &str = "shoal-stack.rename";
/// They have the origin, the source and the variables of a migration. The Docker host has the
/// settings that the spec lacks.
pub const MIGRATION_LABELS: [&str; 3] = [
    "shoal-stack.migration",
    "shoal-stack.migration-source",
    "shoal-stack.migration-variables",
];
pub const HOLD_LABELS: [&str; 3] = [STOPPED_LABEL, RENAME_LABEL, MIGRATION_LABELS[0]];

pub const NO_NODE_CONSTRAINTS: [&str; 3] = [
    "node.id==project-stopped",
    "node.id==project-renamed",
    "node.id==migration-unfinished",
];

/// Returns whether a spec with these labels has a hold.
pub fn has_hold(labels: &BTreeMap<String, String>) -> bool {
    HOLD_LABELS.iter().any(|key| labels.contains_key(*key))
}

/// Returns what the labels of `service` do to it.
pub fn effect(service: &Service) -> Option<Held> {
    let labels = &service.spec.labels;
    if !has_hold(labels) {
        return None;
    }

    // `service scale` has started such a service, and has left its label.
    let runs = matches!(service.spec.mode, ServiceMode::Replicated { replicas: 1.. });
    match (labels.contains_key(STOPPED_LABEL), runs) {
        (true, true) => None,
        (true, false) => Some(Held::Stopped),
        (false, true) => Some(Held::Unpublished),
        (false, false) => Some(Held::Withdrawn),
    }
}

pub(in crate::state) fn is_labelled(service: &Service) -> bool {
    let mut previous = service.previous.iter();
    has_hold(&service.spec.labels) || previous.any(|old| has_hold(&old.spec.labels))
}

/// Returns whether the hold of `stack` is still in labels.
pub fn has_labelled_hold(state: &State, stack: &str) -> bool {
    hold_of(state, stack).is_some()
}

pub(in crate::state) fn hold_of(state: &State, stack: &str) -> Option<Hold> {
    labelled_services(state).next()?;
    let label = |key: &str| {
        let mut services = state.services_in_stack(stack);
        services.find_map(|own| own.spec.labels.get(key))
    };

    if let Some(hold) = rename_of(state, stack) {
        return Some(hold);
    }
    let [origin, source, variables] = MIGRATION_LABELS.map(label);
    if let Some(origin) = origin {
        let ids = variables
            .into_iter()
            .flat_map(|ids| ids.split_terminator(','));
        return Some(Hold::Migrating(Migration {
            origin: origin.clone(),
            source: source.cloned().unwrap_or_default(),
            variables: ids.map(str::to_owned).collect(),
        }));
    }
    label(STOPPED_LABEL).map(|_| Hold::Stopped)
}

/// How far one service was in a rename.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Phase {
    #[default]
    Copying,
    Copied,
    /// The service has stopped in favour of the other project.
    Replaced,
    /// The rename was undone before the copy was complete.
    Cancelled,
}

impl Phase {
    fn is_final(self) -> bool {
        matches!(self, Self::Replaced | Self::Cancelled)
    }
}

/// The fields of [`RENAME_LABEL`] that decide the hold.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Mark {
    other: String,
    phase: Phase,
    /// The rename had finished before the other project's services were removed.
    finished: bool,
}

impl Mark {
    fn of(service: &Service) -> Option<Self> {
        serde_json::from_str(service.spec.labels.get(RENAME_LABEL)?).ok()
    }
}

/// The services of one name in a rename.
struct Side<'a> {
    name: &'a str,
    /// The marks that refer to the other name.
    marks: Vec<Mark>,
    /// `None` if the name has no services.
    created_at: Option<Timestamp>,
}

impl<'a> Side<'a> {
    fn new(state: &State, name: &'a str, other: &str) -> Self {
        let services = || {
            state
                .services_in_stack(name)
                .filter(|own| !own.spec.is_one_off())
        };
        let marks = services().filter_map(|own| Mark::of(own));
        Self {
            name,
            marks: marks.filter(|mark| mark.other == other).collect(),
            created_at: services().map(|own| own.meta.created_at).min(),
        }
    }

    fn has(&self, phases: &[Phase]) -> bool {
        self.marks.iter().any(|mark| phases.contains(&mark.phase))
    }

    /// Sorts the rename's target last. During an undo both projects can be `Replaced`, so the later
    /// creation time identifies the target.
    fn rank(&self) -> (bool, bool, Option<Timestamp>, &str) {
        let is_copy = self.has(&[Phase::Copying, Phase::Copied, Phase::Cancelled]);
        (is_copy, self.marks.is_empty(), self.created_at, self.name)
    }
}

fn rename_of(state: &State, name: &str) -> Option<Hold> {
    // The new services were created before the old ones got their marks.
    let claimant = labelled_services(state).find_map(|service| {
        let mark = Mark::of(service)?;
        stack_of(&service.spec.labels).filter(|_| mark.other == name && !mark.phase.is_final())
    });
    let marked = state.services_in_stack(name).find_map(|own| Mark::of(own));
    let other = marked.as_ref().map(|mark| &*mark.other).or(claimant)?;

    let (own, partner) = (Side::new(state, name, other), Side::new(state, other, name));
    let (old, new) = if own.rank() < partner.rank() {
        (&own, &partner)
    } else {
        (&partner, &own)
    };

    let is_pending = new.has(&[Phase::Copying, Phase::Copied]);
    let is_incomplete = new.has(&[Phase::Copying, Phase::Cancelled]);
    let is_undoing =
        new.has(&[Phase::Replaced, Phase::Cancelled]) && (is_pending || !old.marks.is_empty());
    let is_orphaned = new.created_at.is_none() && !old.marks.iter().any(|mark| mark.finished);
    let phase = match (is_undoing, is_incomplete) {
        (true, true) => RenamePhase::Cancelling,
        (true, false) => RenamePhase::Undoing,
        (false, false) if is_pending => RenamePhase::Copied,
        (false, _) if is_pending || is_orphaned => RenamePhase::Copying,
        (false, _) => return Some(renamed(&own, &partner)),
    };

    let (from, to) = (old.name.to_owned(), new.name.to_owned());
    Some(Hold::Renaming(Renaming { from, to, phase }))
}

fn renamed(own: &Side<'_>, partner: &Side<'_>) -> Hold {
    // Only an undo has replaced the younger project.
    let data = if own.has(&[Phase::Cancelled]) {
        LeftData::Incomplete
    } else if partner.created_at.is_some() && partner.created_at < own.created_at {
        LeftData::Later
    } else {
        LeftData::Earlier
    };
    let to = partner.name.to_owned();
    Hold::Renamed { to, data }
}
