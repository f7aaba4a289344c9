//! Fills the volumes of a fork from a restore point, with the operations that restore any volume.

use std::sync::Arc;

use rand::{Rng, RngExt as _};
use shoal_raft_store::{Change, State, Store};
use shoal_transport::clock;
use shoal_types::{
    Id, Timestamp,
    object::{Kind, OperationSource, PointSource},
};

use super::plan::Plan;
use crate::{
    ControlError, Unavailable, backups::commit, draft::Draft, projects::points::copies::Part,
    volumes,
};

/// Returns when the nodes have all volumes that come from the point.
pub(super) async fn fill(store: &Store, plan: &Plan) -> Result<(), ControlError> {
    commit(store, &|state| {
        start(state, plan, clock::now(), &mut rand::rng())
    })
    .await?;

    let results = |state: &State| -> Option<Vec<_>> {
        let parts = plan.restored();
        parts.map(|(part, _)| result(state, part)).collect()
    };
    let has_ended = |state: &Arc<State>| {
        let mut parts = plan.restored();
        results(state).is_some()
            || parts.any(|(part, _)| matches!(result(state, part), Some(Err(_))))
    };

    let mut states = store.watch();
    let state = states.wait_for(has_ended).await.map(|state| state.clone());
    let state = state.map_err(|_stopped| Unavailable::Contention)?;
    let mut ended = plan.restored().filter_map(|(part, _)| result(&state, part));
    ended.find(Result::is_err).unwrap_or(Ok(()))
}

fn start(
    state: &State,
    plan: &Plan,
    now: Timestamp,
    rng: &mut impl Rng,
) -> Result<Vec<Change>, ControlError> {
    let name = &plan.request.name;
    let is_removed = state
        .project(name)
        .is_none_or(|own| own.body.removal.is_some());
    if is_removed || !plan.is_stored(state) {
        return Err(ControlError::not_found(Kind::Project, name));
    }

    let mut draft = Draft::new(state.clone(), now);
    for (part, saved) in plan.restored() {
        let volume = part.origin.key();
        let source = match saved.clone() {
            PointSource::Backup { id: snapshot } => OperationSource::Backup { volume, snapshot },
            PointSource::Snapshot { name: snapshot, .. } => {
                OperationSource::Snapshot { volume, snapshot }
            }
        };
        let restore = volumes::Restore {
            name: part.name.clone(),
            source,
            data_at: None,
            node: Some(part.node),
        };
        let id = Id::from_random(rng.random());
        draft.push(volumes::start_restore(&draft.state, &restore, id, now)?)?;
    }
    Ok(draft.into_changes())
}

/// Returns `None` while the volume is being restored.
fn result(state: &State, part: &Part) -> Option<Result<(), ControlError>> {
    let record = state.volume(&part.name).map(|own| &own.extensions);
    if record.is_some_and(|own| own.operation.is_some()) {
        return None;
    }

    let mut copies = state.volume_copies(&part.name);
    let error = match record.and_then(|own| own.outcome.as_deref()?.error.as_deref()) {
        Some(error) => error,
        None if copies.any(|(node, _)| node.id == part.node) => return Some(Ok(())),
        None => "its node has not reported it; try again",
    };
    let message = format!("cannot restore {}: {error}", part.origin.key());
    Some(Err(ControlError::precondition(message)))
}
