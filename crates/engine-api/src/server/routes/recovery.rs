//! The recovery of a lost swarm from its backup. Docker lacks this endpoint.

use std::time::Duration;

use axum::{Extension, response::Response};
use futures_util::FutureExt as _;
use shoal_manager::{RecoveryPlan, RecoveryRequest, RecoverySource, State};
use shoal_types::{NodeId, object::RecoveryFile};

use super::{host_paths, swarm_volumes::volume_node};
use crate::{
    server::{
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        forward::leader_proxy::LeaderRequest,
        query::Query,
    },
    wire,
};

/// The leader responds when it has downloaded all images.
const TIMEOUT: Duration = Duration::from_hours(6);

pub(crate) async fn forward(
    Extension(mut leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    leader.extend_timeout(TIMEOUT);
    leader.send().await
}

pub(crate) async fn recover(
    backend: Backend,
    query: Query,
    Json(request): Json<wire::RecoveryRequest>,
) -> ApiResult<Json<wire::RecoveryPlan>> {
    let manager = backend.manager()?;
    let node = backend.managed_swarm()?.node;
    let file = RecoveryFile::parse(request.recovery_file.0.as_bytes());
    let request = RecoveryRequest {
        file: file.map_err(|error| ApiError::bad_request(error).with_field("RecoveryFile"))?,
        at: request.at.and_then(|at| at.0),
        cluster: request.cluster_id,
        nodes: request.nodes,
        is_drill: request.drill,
        is_check: request.check_only,
        is_dry_run: query.flag("dryRun"),
    };

    let has_files = |node: NodeId, path: String| {
        host_paths::may_have_files(backend.clone(), node, path).boxed()
    };
    let plan = manager.recover(node, request, &has_files).await?;
    Ok(Json(show(&manager.local_state(), plan)))
}

fn show(state: &State, plan: RecoveryPlan) -> wire::RecoveryPlan {
    let hostname = |id: NodeId| volume_node(state, id).hostname;
    let volumes = plan.volumes.into_iter().map(|volume| match volume.source {
        Ok((RecoverySource::Backup(backup), node)) => wire::RecoveredVolume {
            name: volume.name,
            node: hostname(node),
            backup_id: backup.id,
            backup_time: Some(backup.time.into()),
            size: backup.bytes,
            ..wire::RecoveredVolume::default()
        },
        Ok((RecoverySource::Survivor(copy), node)) => wire::RecoveredVolume {
            name: volume.name,
            node: hostname(node),
            survived: true,
            replica_time: copy.time().map(Into::into),
            ..wire::RecoveredVolume::default()
        },
        Err(error) => wire::RecoveredVolume {
            name: volume.name,
            error,
            ..wire::RecoveredVolume::default()
        },
    });

    wire::RecoveryPlan {
        cluster_id: plan.backup.cluster.to_string(),
        backup_id: plan.backup.id,
        backup_time: plan.backup.time.into(),
        release: plan.release,
        services: plan.services.iter().map(ToString::to_string).collect(),
        nodes: plan
            .nodes
            .into_iter()
            .map(|(old, new)| (old, hostname(new)))
            .collect(),
        volumes: volumes.collect(),
        warnings: plan.warnings,
        missing_protections: plan.missing_protections,
    }
}
