//! Promotes the replica of a volume. Docker lacks this endpoint.

use axum::extract::Path;
use shoal_manager::FailoverRequest;

use super::swarm_volumes::volume_node;
use crate::{
    server::{backend::Backend, body::Json, error::ApiResult, find, query::Query},
    wire,
};

pub(crate) async fn start(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::VolumeFailover>> {
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let home = state.volume(&name).and_then(|volume| volume.body.home);
    let request = FailoverRequest {
        name,
        from: match query.text("from") {
            "" => None,
            // The home may have been removed from the cluster.
            id if home.is_some_and(|home| home.to_string() == id) => home,
            reference => Some(find::node(&state, reference)?.id),
        },
        to: match query.text("node") {
            "" => None,
            reference => Some(find::node(&state, reference)?.id),
        },
        is_forced: query.flag("force"),
        is_dry_run: query.flag("dryRun"),
    };

    let plan = Box::pin(manager.fail_over_volume(request)).await?;
    Ok(Json(wire::VolumeFailover {
        volumes: plan.volumes,
        from: volume_node(&state, plan.from),
        to: volume_node(&state, plan.to),
        data_at: plan.data_at.into(),
        fenced: plan.is_fenced,
        left_behind: plan.left_behind,
    }))
}
