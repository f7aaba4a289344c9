//! Removes the records that a stack no longer needs.

use std::sync::Arc;

use shoal_raft_store::{Change, State};
use shoal_types::object::Kind;

use super::{
    history,
    records::{KEPT, records},
};

/// Returns the commands that remove the oldest records of `stack` and outdated copies of its
/// history, and migrate the records that are configs. They are independent, and together they could
/// exceed the size of a log entry.
pub(crate) fn maintenance(state: &State, stack: &str) -> Vec<Vec<Change>> {
    let releases = history::last_releases(&history::recorded(state, stack));
    let (mut commands, mut has_newer_history) = (Vec::new(), false);
    for (age, record) in records(state, stack).into_iter().rev().enumerate() {
        let has_history = !record.extensions.history.is_empty();
        let is_config = state.get(record.id).is_none();
        let kind = if is_config {
            Kind::Config
        } else {
            Kind::Deployment
        };
        let removal = Change::remove_named(kind, record.id.erase());
        if age >= KEPT && !releases.contains(&record.body.number) {
            commands.push(vec![removal]);
        } else if is_config {
            commands.push(vec![
                removal,
                Change::create_named(Arc::unwrap_or_clone(record)),
            ]);
        } else if has_history && has_newer_history {
            let mut record = Arc::unwrap_or_clone(record);
            record.extensions.history.clear();
            record.extensions.events.clear();
            commands.push(vec![Change::update_named(
                record.meta.version,
                record.into(),
            )]);
        }
        has_newer_history |= has_history;
    }
    commands
}
