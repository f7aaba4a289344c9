//! Applies changes to the cluster object.

use std::sync::Arc;

use shoal_types::{
    NodeId, Version,
    format::FeatureLevel,
    object::{Cluster, Kind, Revocation},
};

use super::transaction::Transaction;
use crate::{ObjectChange, Rejection, rejection::check_version};

pub(super) fn create(tx: &mut Transaction<'_>, cluster: &Cluster) -> Result<(), Rejection> {
    if let Some(existing) = tx.cluster() {
        return Err(Rejection::exists(Kind::Cluster, existing.id));
    }
    let mut cluster = cluster.clone();
    cluster.meta = tx.created();
    tx.set(ObjectChange::cluster(None, Some(Arc::new(cluster))));
    Ok(())
}

pub(super) fn update(
    tx: &mut Transaction<'_>,
    version: Version,
    cluster: &Cluster,
) -> Result<(), Rejection> {
    let before = tx.cluster().cloned();
    let before = before.ok_or_else(|| Rejection::not_found(Kind::Cluster, cluster.id))?;
    check_version(Kind::Cluster, before.id, before.meta.version, version)?;
    let mut after = cluster.clone();
    after.id = before.id;
    after.meta = tx.updated(&before.meta);
    // Keep the stored revocations and feature level. They change without a new version, so the update may contain stale copies.
    after.trust.revoked.clone_from(&before.trust.revoked);
    after.extensions.feature_level = before.extensions.feature_level;
    after.extensions.stores_projects = before.extensions.stores_projects;
    after.extensions.clock_set_back = before.extensions.clock_set_back;
    tx.set(ObjectChange::cluster(Some(before), Some(Arc::new(after))));
    Ok(())
}

pub(super) fn raise_feature_level(
    tx: &mut Transaction<'_>,
    level: FeatureLevel,
) -> Result<(), Rejection> {
    // Check the level again, because a node with an older release may have joined since the command was proposed.
    if tx.admit(level)?.is_some() {
        update_status(tx, |cluster| cluster.extensions.feature_level = level);
    }
    Ok(())
}

/// Revokes the manager rights of the node's existing certificates, and drops revocations whose certificates have expired.
pub(super) fn revoke(tx: &mut Transaction<'_>, node: NodeId) {
    let now = tx.now();
    update_status(tx, |cluster| {
        // A certificate from a clock that was ahead expires that much later.
        let life = cluster
            .trust
            .certificate_life
            .saturating_add(cluster.extensions.clock_set_back);
        let revoked = &mut cluster.trust.revoked;
        revoked.retain(|old| old.node != node && now.since(old.at) <= life);
        revoked.push(Revocation { node, at: now });
    });
}

/// Updates fields that users do not set. The cluster's version is left unchanged, so that a user's concurrent update does not
/// fail.
pub(super) fn update_status(tx: &mut Transaction<'_>, edit: impl FnOnce(&mut Cluster)) {
    if let Some(before) = tx.cluster().cloned() {
        let mut after = (*before).clone();
        edit(&mut after);
        tx.set(ObjectChange::cluster(Some(before), Some(Arc::new(after))));
    }
}
