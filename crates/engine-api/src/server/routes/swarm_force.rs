//! `swarm init --force-new-cluster`: applies the request's settings to the existing cluster.

use shoal_types::{NodeId, object::Cluster};

use super::swarm_input::{SUBNET_PREFIX, init_request, invalid_field, settings};
use crate::{
    convert,
    server::{
        backend::Backend,
        error::{ApiError, ApiResult},
    },
    swarm::{ClusterSettings, InitRequest},
    wire::{self, ErrorCode},
};

pub(super) async fn force_new_cluster(
    backend: &Backend,
    request: &wire::InitRequest,
) -> ApiResult<NodeId> {
    let parsed = init_request(request.clone())?;
    if let Some(control) = backend.membership.control()
        && let Some(cluster) = control.local_state().cluster()
    {
        merged(cluster, request, &parsed)?;
    }

    let node = backend.membership.init(parsed.clone()).await?;
    loop {
        match apply(backend, node, request, &parsed).await {
            Ok(()) => return Ok(node),
            Err(error) if error.code == ErrorCode::OutOfSequence => {}
            Err(error) => {
                return Err(error.after_effect(
                    "this node is now the only manager, but failed to apply the settings",
                ));
            }
        }
    }
}

async fn apply(
    backend: &Backend,
    node: NodeId,
    request: &wire::InitRequest,
    parsed: &InitRequest,
) -> ApiResult<()> {
    let control = backend.manager()?;
    let state = control.local_state();
    let cluster = state.cluster().ok_or_else(ApiError::no_swarm)?;
    if let Some(wanted) = merged(cluster, request, parsed)? {
        control.update_cluster(cluster.meta.version, wanted).await?;
    }

    if let Some(node) = state.node(&node)
        && !request.availability.is_empty()
    {
        let mut spec = node.spec.clone();
        spec.availability = parsed.availability;
        control
            .update_node(node.id, node.meta.version, spec)
            .await?;
    }
    Ok(())
}

/// Returns the cluster's settings with those that the request gives, or `None` if none changes.
fn merged(
    cluster: &Cluster,
    request: &wire::InitRequest,
    parsed: &InitRequest,
) -> ApiResult<Option<ClusterSettings>> {
    check_fixed(cluster, request, parsed)?;

    let (current, given) = (convert::swarm_spec(cluster), &request.spec);
    let mut spec = current.clone();
    if !parsed.labels.is_empty() {
        spec.labels
            .get_or_insert_default()
            .extend(parsed.labels.clone());
    }
    set(&mut spec.orchestration, &given.orchestration);
    set(&mut spec.dispatcher, &given.dispatcher);
    set(
        &mut spec.ca_config.node_cert_expiry,
        &given.ca_config.node_cert_expiry,
    );

    let (raft, given) = (&mut spec.raft, &given.raft);
    set(&mut raft.snapshot_interval, &given.snapshot_interval);
    set(&mut raft.keep_old_snapshots, &given.keep_old_snapshots);
    set(
        &mut raft.log_entries_for_slow_followers,
        &given.log_entries_for_slow_followers,
    );
    set(&mut raft.election_tick, &given.election_tick);
    set(&mut raft.heartbeat_tick, &given.heartbeat_tick);

    let encryption = &mut spec.encryption_config;
    set(&mut encryption.auto_lock_managers, &parsed.autolock);
    set(&mut encryption.encrypt_traffic, &parsed.encrypt_traffic);
    (spec != current).then(|| settings(&spec)).transpose()
}

/// Clients send a zero value for a setting that was not given.
fn set<T: Clone + Default + PartialEq>(setting: &mut T, given: &T) {
    if *given != T::default() {
        setting.clone_from(given);
    }
}

fn check_fixed(
    cluster: &Cluster,
    request: &wire::InitRequest,
    parsed: &InitRequest,
) -> ApiResult<()> {
    // Clients send the default size even if the user has not chosen it.
    let has_size = !matches!(request.subnet_size, 0 | SUBNET_PREFIX);
    let pools = &parsed.address_pools;
    for (field, differs) in [
        (
            "DefaultAddrPool",
            !pools.is_empty() && *pools != cluster.address_pools,
        ),
        (
            "SubnetSize",
            has_size && parsed.subnet_prefix != cluster.subnet_prefix,
        ),
        (
            "DataPathPort",
            request.data_path_port != 0 && parsed.data_path_port != cluster.data_path_port,
        ),
    ] {
        if differs {
            let why = "this setting cannot change with --force-new-cluster: omit it";
            return Err(invalid_field(field, why));
        }
    }

    // The lost nodes, which may lack WireGuard, are still members.
    if parsed.encrypt_traffic == Some(true) && !cluster.extensions.encrypt_traffic {
        let why = "--force-new-cluster cannot turn encryption on: use swarm update afterwards";
        return Err(invalid_field("EncryptionConfig.EncryptTraffic", why));
    }
    Ok(())
}
