//! Applies changes to named objects, such as secrets and configs.

use shoal_types::{
    Id, ObjectId, ServiceId, Version,
    object::{AnyNamed, Kind, Lease, LeaseId, NamedKind},
};

use super::transaction::Transaction;
use crate::{ObjectChange, Rejection, State, migrate, rejection::check_version};

pub(super) fn create(tx: &mut Transaction<'_>, mut object: AnyNamed) -> Result<(), Rejection> {
    if tx.named.contains_key(&(object.kind(), object.id())) {
        return Err(Rejection::exists(object.kind(), object.id()));
    }
    // A restore adds the earlier content of a secret beside the current one.
    if !object.is_replaced() {
        check_name(tx, &object)?;
    }
    *object.meta_mut() = tx.created();
    tx.set(ObjectChange::named(None, Some(object)));
    Ok(())
}

pub(super) fn update(
    tx: &mut Transaction<'_>,
    version: Version,
    mut object: AnyNamed,
) -> Result<(), Rejection> {
    let before = existing(tx, object.kind(), object.id())?;
    check_version(object.kind(), object.id(), before.meta().version, version)?;
    check_name(tx, &object)?;
    *object.meta_mut() = tx.updated(before.meta());
    tx.set(ObjectChange::named(Some(before), Some(object)));
    Ok(())
}

pub(super) fn set_labels<K: NamedKind>(
    tx: &mut Transaction<'_>,
    id: Id<K>,
    version: Version,
    labels: &[(String, String)],
) -> Result<(), Rejection> {
    let mut object = existing(tx, K::KIND, id.erase())?;
    *object.labels_mut() = labels.iter().cloned().collect();
    update(tx, version, object)
}

pub(super) fn remove(tx: &mut Transaction<'_>, kind: Kind, id: ObjectId) -> Result<(), Rejection> {
    let object = existing(tx, kind, id)?;
    let user = tx.services().find(|service| {
        let mut references = service.spec.references();
        references.any(|reference| reference.kind == kind && reference.id == id)
    });
    // Routes name their secrets, so they never use a replaced one.
    let is_named = kind == Kind::Secret && !object.is_replaced();
    let routed = tx.routes().find(|(_, route)| {
        is_named
            && route
                .secrets()
                .any(|name| name.eq_ignore_ascii_case(object.name()))
    });
    if let Some(service) = user.or_else(|| routed.map(|(service, _)| service)) {
        return Err(Rejection::InUse {
            kind,
            id: object.name().to_owned(),
            user_kind: Kind::Service,
            user: service.spec.name.clone(),
        });
    }
    if let Some(removal) = migrate::removal_in(&object) {
        super::project::note_missed_removal(tx, object.name(), &removal);
    }
    tx.set(ObjectChange::named(Some(object), None));
    Ok(())
}

pub(super) fn use_lease(
    tx: &mut Transaction<'_>,
    id: LeaseId,
    creates: Option<ServiceId>,
) -> Result<(), Rejection> {
    let lease = tx.get(id).filter(|lease| lease.body.renewed_at.is_some());
    let lease = lease.ok_or_else(|| Rejection::not_found(Kind::Lease, id))?;
    if lease.body.has_written && creates.is_none() {
        return Ok(());
    }

    let mut lease = Lease::clone(lease);
    lease.body.has_written = true;
    lease.body.created.retain(|id| tx.service(id).is_some());
    lease.body.created.extend(creates);
    update(tx, lease.meta.version, lease.into())
}

fn existing(state: &State, kind: Kind, id: ObjectId) -> Result<AnyNamed, Rejection> {
    let object = state.named.get(&(kind, id)).cloned();
    object.ok_or_else(|| Rejection::not_found(kind, id))
}

/// Checks that no other object of the same kind has the name.
fn check_name(state: &State, object: &AnyNamed) -> Result<(), Rejection> {
    let key = (object.kind(), object.kind().name_key(object.name()));
    match state.named_ids.get(&key) {
        Some(id) if *id != object.id() => Err(Rejection::name_taken(object.kind(), object.name())),
        _ => Ok(()),
    }
}
