//! Moves what belongs to a project's name to its new one.

use shoal_raft_store::{Change, State};
use shoal_types::object::{Alert, kind, project::Hold};

/// Returns the changes that give the alerts of renamed projects to their successors. An alert for
/// the old name would stay silent, and look as if nothing were wrong.
pub(super) fn move_alerts(state: &State) -> Vec<Change> {
    let moved = state.list::<kind::Alert>().filter_map(|alert| {
        let Hold::Renamed { to, .. } = state.hold_of(&alert.body.stack)? else {
            return None;
        };
        let mut moved = Alert::clone(alert);
        moved.body.stack = to;
        Some(Change::update_named(alert.meta.version, moved.into()))
    });
    moved.collect()
}
