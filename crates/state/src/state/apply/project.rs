//! Applies changes to projects.

use shoal_types::{
    Id, Timestamp, Version,
    object::{
        Alert, AnyNamed, Kind, Project, StackRemoval, kind,
        project::{Hold, ProjectField, ProjectState},
    },
    spec::STACK_LABEL,
};

use super::transaction::Transaction;
use crate::{ObjectChange, Rejection, migrate, rejection::check_version};

pub(super) fn edit(
    tx: &mut Transaction<'_>,
    name: &str,
    version: Version,
    fields: &[ProjectField],
) -> Result<(), Rejection> {
    // The first edit of a command vouches for the later ones. A draft applies each of its changes
    // as a command of its own, but at the same version.
    let current = tx.project_version(name);
    if tx.edited_projects.insert(name.to_owned()) && current != tx.version() {
        check_version(Kind::Project, name, current, version)?;
    }

    write(tx, name, tx.version(), |body| {
        for field in fields {
            body.set(field.clone());
        }
    });
    Ok(())
}

/// Ends the hold of `stack` or completes its rename, if a change of one of its services calls for
/// that. Because this is part of the same command, no hold outlasts its services.
pub(super) fn settle(tx: &mut Transaction<'_>, stack: &str) {
    let Some(hold) = stored_hold(tx, stack) else {
        return;
    };
    for (name, next) in hold.settle(stack, &|name| tx.members_under(&hold, name)) {
        if stored_hold(tx, name).as_ref() == Some(&hold) {
            if let Some(Hold::Renamed { to, .. }) = &next {
                move_alerts(tx, name, to);
            }
            set_hold(tx, name, next);
        }
    }
}

/// An alert for the old name of a project would stay silent, and look as if nothing were wrong.
fn move_alerts(tx: &mut Transaction<'_>, from: &str, to: &str) {
    let alerts = tx.list::<kind::Alert>();
    let alerts = alerts.filter(|alert| alert.body.stack == from);
    for before in alerts.cloned().collect::<Vec<_>>() {
        let mut after = Alert::clone(&before);
        (after.body.stack, after.meta) = (to.to_owned(), tx.updated(&before.meta));
        let before = AnyNamed::Alert(before);
        tx.set(ObjectChange::named(Some(before), Some(after.into())));
    }
}

pub(super) fn stored_hold(tx: &Transaction<'_>, stack: &str) -> Option<Hold> {
    tx.project(stack)?.body.hold.as_deref().cloned()
}

pub(super) fn set_hold(tx: &mut Transaction<'_>, stack: &str, hold: Option<Hold>) {
    let version = tx.project_version(stack);
    write(tx, stack, version, |body| body.hold = hold.map(Box::new));
}

/// Stores the edited project in the place of its records, or removes it if it is empty.
fn write(
    tx: &mut Transaction<'_>,
    name: &str,
    version: Version,
    edit: impl FnOnce(&mut ProjectState),
) {
    let (before, stored) = (
        tx.project(name).cloned(),
        tx.get_by_name::<kind::Project>(name).cloned(),
    );
    let mut after = before.as_deref().cloned().unwrap_or_else(|| Project {
        meta: tx.created(),
        labels: [(STACK_LABEL.to_owned(), name.to_owned())].into(),
        ..Project::new(unused_id(tx), name, ProjectState::default())
    });

    edit(&mut after.body);
    for time in after
        .body
        .times_mut()
        .filter(|time| **time == Timestamp::EPOCH)
    {
        *time = tx.now();
    }
    after.body.epoch = after.body.epoch.filter(|_| after.body.is_temporary());
    (after.meta.version, after.meta.updated_at) = (version, tx.now());

    let started_at = after.body.removal.as_ref().map(|own| own.started_at);
    let ended = before.as_ref().and_then(|own| own.body.removal.as_deref());
    if let Some(removal) = ended.filter(|own| Some(own.started_at) != started_at) {
        note_missed_removal(tx, name, removal);
    }

    for record in migrate::records(tx, name) {
        tx.set(ObjectChange::named(Some(record), None));
    }
    let after = (after.body != ProjectState::default()).then(|| after.into());
    if stored.is_some() || after.is_some() {
        tx.set(ObjectChange::named(stored.map(AnyNamed::Project), after));
    }
}

/// Nothing refers to a project by its ID, so it only has to be unique and the same on all managers.
fn unused_id(tx: &Transaction<'_>) -> Id<kind::Project> {
    let mut number = u128::from(tx.version().0) << 32;
    loop {
        let mut bytes = [0; 17];
        bytes[1..].copy_from_slice(&number.to_be_bytes());
        let id = Id::from_random(bytes);
        if tx.get(id).is_none() {
            return id;
        }
        number += 1;
    }
}

/// Records on each node that has not deleted the stack's data that its logs are outdated.
pub(super) fn note_missed_removal(tx: &mut Transaction<'_>, stack: &str, removal: &StackRemoval) {
    const MAX_PER_NODE: usize = 1000;

    for id in removal.pending.keys() {
        // It fails only for a node that was removed.
        let _ = super::node::update(tx, *id, |node| {
            let missed = &mut node.extensions.missed_removals;
            missed.insert(stack.to_owned(), removal.started_at);
            if missed.len() > MAX_PER_NODE {
                let oldest = missed.values().min().copied();
                missed.retain(|_, at| Some(*at) > oldest);
            }
        });
    }
}
