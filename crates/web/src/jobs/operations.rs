//! The confirmed jobs of this process, with their output.

use std::sync::{Arc, LazyLock};

use shoal_api_types::wire::Identity;
use tokio::sync::watch;

use crate::job::Operation;

/// The number of operations above which the oldest one that has ended is forgotten.
const MAX_KEPT: usize = 100;

/// Oldest first.
static ALL: LazyLock<watch::Sender<Vec<Arc<Operation>>>> = LazyLock::new(watch::Sender::default);

pub(super) fn add(operation: Operation) {
    ALL.send_modify(|all| {
        if all.len() >= MAX_KEPT
            && let Some(index) = all.iter().position(|own| own.result.is_some())
        {
            all.remove(index);
        }
        all.push(Arc::new(operation));
    });
}

pub(super) fn edit(id: &str, change: impl FnOnce(&mut Operation)) {
    ALL.send_modify(|all| {
        if let Some(found) = all.iter_mut().find(|own| own.id == id) {
            change(Arc::make_mut(found));
        }
    });
}

/// Returns the viewer's own operations, newest first. A name can be reused with other access.
pub(crate) fn of(viewer: &Identity) -> Vec<Arc<Operation>> {
    let is_own = |owner: &Identity| {
        (&owner.name, owner.role, &owner.stack) == (&viewer.name, viewer.role, &viewer.stack)
    };
    ALL.borrow()
        .iter()
        .rev()
        .filter(|own| is_own(&own.owner))
        .cloned()
        .collect()
}

pub(crate) fn changes() -> watch::Receiver<impl Sized + Send + Sync> {
    ALL.subscribe()
}
