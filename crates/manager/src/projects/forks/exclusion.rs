//! Leaves forks out of everything that protects data, because theirs is only a copy.

use shoal_raft_store::{State, StoredObject};
use shoal_types::{ObjectId, object::AnyNamed};

/// Returns whether the name of a volume or service has the prefix of a fork. No other stack may
/// use such a name.
pub fn is_in_fork(state: &State, name: &str) -> bool {
    let mut ends = name.match_indices('_');
    ends.any(|(end, _)| state.fork_of(&name[..end]).is_some())
}

/// Returns `state` without the objects of forks. Their records stay, so that a recovered cluster
/// deletes the copies on surviving servers.
pub(crate) fn without_forks(state: &State) -> State {
    if state.forks().next().is_none() {
        return state.clone();
    }

    let is_kept = |object: &StoredObject| match object {
        StoredObject::Service((_, Some(own))) => state.fork_in(&own.spec.labels).is_none(),
        StoredObject::Task((_, Some(own))) => state.fork_in(&own.service_labels).is_none(),
        StoredObject::Network((_, Some(own))) => state.fork_in(&own.spec.labels).is_none(),
        StoredObject::Secret((_, Some(own))) => {
            state.fork_in(&own.labels).is_none() || is_borrowed(state, own.id.erase())
        }
        StoredObject::Config((_, Some(own))) => {
            state.fork_in(&own.labels).is_none() || is_borrowed(state, own.id.erase())
        }
        StoredObject::Named(AnyNamed::Volume(own)) => !is_in_fork(state, &own.name),
        StoredObject::Named(AnyNamed::Deployment(own)) => state.fork_in(&own.labels).is_none(),
        _other => true,
    };
    State::restore(state.version(), state.objects().filter(is_kept)).with_clock(state.clock())
}

/// Returns whether a service outside the forks uses this secret or config.
fn is_borrowed(state: &State, file: ObjectId) -> bool {
    let mut others = state
        .services()
        .filter(|own| state.fork_in(&own.spec.labels).is_none());
    others.any(|own| own.spec.references().any(|used| used.id == file))
}
