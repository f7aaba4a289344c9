//! Starts a root rotation when an update of the swarm asks for one.

use shoal_raft_store::State;
use shoal_transport::{
    ca::Authority,
    custom_root::{self, ImportError},
};
use shoal_types::{
    Timestamp,
    object::{CertifiedKey, Cluster, RootRotation},
};

use super::error::ControlError;
use crate::root_rotation;

/// The maximum number of pending nodes that an error names.
const MAX_NAMED_NODES: usize = 10;

/// The part of the swarm's spec that selects the root certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RootSettings {
    /// A value other than 0 and the stored one generates a new root.
    pub force_rotate: u64,
    /// The user's own root. It takes precedence over a generated one.
    pub custom: Option<CertifiedKey>,
}

/// Starts a rotation in `cluster`, an edited copy of the cluster in `state`, if `settings` select a new root.
pub(super) fn apply(
    state: &State,
    cluster: &mut Cluster,
    settings: &RootSettings,
    now: Timestamp,
) -> Result<(), ControlError> {
    let is_forced = ![0, cluster.extensions.force_rotate].contains(&settings.force_rotate);
    let (next, key) = match &settings.custom {
        Some(root) => custom_root::import(&root.chain, &root.key.0, now).map_err(invalid_root)?,
        None if is_forced => Authority::create(cluster.id, now),
        None => return Ok(()),
    };
    if is_forced {
        cluster.extensions.force_rotate = settings.force_rotate;
    }
    if next == cluster.desired_root() {
        return Ok(());
    }
    let mut managers = state.nodes().filter_map(|node| node.manager.as_ref());
    if managers.all(|manager| manager.addr.is_empty()) {
        return Err(ControlError::precondition(
            "a swarm that was started with --local has no certificates to rotate",
        ));
    }
    if cluster.extensions.root_rotation.is_some() {
        return Err(in_progress(state));
    }
    cluster.extensions.root_rotation = Some(RootRotation::Distributing { next, key });
    Ok(())
}

fn invalid_root(error: ImportError) -> ControlError {
    let field = match error {
        ImportError::Key | ImportError::OtherKey => "CAConfig.SigningCAKey",
        _ => "CAConfig.SigningCACert",
    };
    ControlError::invalid(field, error.to_string())
}

fn in_progress(state: &State) -> ControlError {
    let pending = root_rotation::pending_nodes(state).take(MAX_NAMED_NODES);
    let names: Vec<String> = pending
        .map(|node| format!("{} ({})", node.description.hostname, node.id))
        .collect();
    if names.is_empty() {
        return ControlError::precondition("a root rotation is in progress; try again in a moment");
    }
    ControlError::precondition(format!(
        "a root rotation is in progress, and is waiting for {}. Start the nodes that are down, or remove them with \
         `docker node rm`",
        names.join(", ")
    ))
}
