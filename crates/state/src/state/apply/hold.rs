//! Holds and releases services.

use std::sync::Arc;

use shoal_types::{
    ServiceId, Version,
    object::{Kind, PreviousSpec, RunOutcome, Service, project::Held},
    spec::{ServiceSpec, stack_of},
};

use super::{project, run, service, transaction::Transaction};
use crate::{ObjectChange, Rejection, rejection::check_version};

pub(super) fn set(
    tx: &mut Transaction<'_>,
    id: ServiceId,
    held: Option<Held>,
) -> Result<(), Rejection> {
    let before = tx.existing_service(id)?.clone();
    if before.extensions.held != held {
        let mut after = (*before).clone();
        after.extensions.held = held;
        if after.is_published() != before.is_published() {
            service::check_spec(tx, &after, &after.spec)?;
        }
        // Tasks that have started without the ports must be replaced.
        if before.extensions.held == Some(Held::Unpublished) {
            after.spec_version = tx.version();
        }
        store(tx, before.clone(), after);
    }

    if let Some(stack) = stack_of(&before.spec.labels) {
        project::settle(tx, stack);
    }
    Ok(())
}

pub(super) fn migrate(
    tx: &mut Transaction<'_>,
    id: ServiceId,
    version: Version,
    spec: &ServiceSpec,
    previous: Option<&ServiceSpec>,
    held: Option<Held>,
) -> Result<(), Rejection> {
    let before = tx.existing_service(id)?.clone();
    check_version(Kind::Service, id, before.meta.version, version)?;

    let mut after = (*before).clone();
    after.previous = previous
        .zip(after.previous)
        .map(|(spec, old)| PreviousSpec {
            spec: Box::new(spec.clone()),
            version: old.version,
        });
    if *spec == before.spec {
        tx.set(ObjectChange::service(Some(before), Some(Arc::new(after))));
    } else {
        (after.spec, after.extensions.held) = (spec.clone(), held);
        store(tx, before, after);
    }
    Ok(())
}

/// Stores a service whose tasks start or end. The version rises, so that a plan which a client has
/// made for the earlier state is outdated.
fn store(tx: &mut Transaction<'_>, before: Arc<Service>, mut after: Service) {
    after.meta = tx.updated(&before.meta);
    after.update = None;
    (after.extensions.asleep, after.extensions.scaled_to) = (false, None);
    after.extensions.runs.end(tx.now(), RunOutcome::Replaced);
    // A schedule does not catch up on the times at which its job was held.
    run::follow_spec(&mut after, None, tx.now());

    // The other name of a rename may need the ports before the allocator has run.
    if !after.is_published()
        && let Some(endpoint) = &mut after.endpoint
    {
        endpoint.ports.clear();
    }
    tx.set(ObjectChange::service(Some(before), Some(Arc::new(after))));
}
