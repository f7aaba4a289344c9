//! The volumes of the whole cluster, and their homes. Docker lacks these endpoints.

use std::collections::BTreeSet;

use axum::extract::Path;
use shoal_manager::{AmbiguousCopy, State, export_source, plan_merge, volume_services};
use shoal_types::{
    NodeId,
    object::{NodeState, VolumeState},
};

use super::volume_protection::VolumeFacts;
use crate::{
    server::{
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        filters::matches,
        find,
        query::Query,
    },
    wire,
};

/// Lists the claimed volumes, and the named volumes that nodes report.
pub(crate) async fn list(
    backend: Backend,
    query: Query,
) -> ApiResult<Json<Vec<wire::SwarmVolume>>> {
    let manager = backend.manager()?;
    let filters = query.filters(&["name"])?;
    let state = manager.state().await?;
    let reported = state
        .nodes()
        .flat_map(|node| node.description.extensions.volumes.keys());
    let claimed = state.volumes().map(|volume| &volume.name);
    let names: BTreeSet<&String> = claimed.chain(reported).collect();
    let wanted = names
        .into_iter()
        .filter(|name| filters.any("name", |pattern| matches(pattern, name)));

    let usage = manager.usage();
    let facts = VolumeFacts::new(&state, &usage);
    Ok(Json(wanted.map(|name| facts.show(name)).collect()))
}

pub(crate) async fn inspect(
    backend: Backend,
    Path(name): Path<String>,
) -> ApiResult<Json<wire::SwarmVolume>> {
    let manager = backend.manager()?;
    let state = manager.state().await?;
    if state.volume(&name).is_none() && state.volume_copies(&name).next().is_none() {
        return Err(ApiError::not_found("volume", &name));
    }
    Ok(Json(VolumeFacts::new(&state, &manager.usage()).show(&name)))
}

/// Starts a move, and returns without waiting for it.
pub(crate) async fn start_move(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<()> {
    let to = target(&backend, &query).await?;
    Box::pin(backend.manager()?.move_volume(&name, to)).await?;
    Ok(())
}

pub(crate) async fn set_home(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<()> {
    let home = target(&backend, &query).await?;
    Box::pin(backend.manager()?.set_volume_home(&name, home)).await?;
    Ok(())
}

pub(crate) async fn release(backend: Backend, Path(name): Path<String>) -> ApiResult<()> {
    Box::pin(backend.manager()?.release_volume(&name)).await?;
    Ok(())
}

/// Gathers the tasks of a split volume on one node, and lists the copies to merge there.
pub(crate) async fn gather(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Json<Vec<wire::VolumeMergePlan>>> {
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    if state.volume(&name).is_none() && state.volume_copies(&name).next().is_none() {
        return Err(ApiError::not_found("volume", &name));
    }

    let merges = if query.flag("dryRun") {
        plan_merge(&state, &name).map_err(|error| ApiError::bad_request(error.to_string()))?
    } else {
        Box::pin(manager.gather_volume(&name)).await?
    };
    let plans = merges.into_iter().map(|merge| wire::VolumeMergePlan {
        name: merge.name,
        home: volume_node(&state, merge.home),
        sources: merge
            .sources
            .iter()
            .map(|id| volume_node(&state, *id))
            .collect(),
    });
    Ok(Json(plans.collect()))
}

pub(super) fn volume_node(state: &State, id: NodeId) -> wire::VolumeNode {
    wire::VolumeNode {
        id: id.to_string(),
        hostname: state
            .node(&id)
            .map_or_else(|| id.to_string(), |node| node.description.hostname.clone()),
    }
}

async fn target(backend: &Backend, query: &Query) -> ApiResult<NodeId> {
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    match query.text("node") {
        "" => Err(ApiError::bad_request("the parameter node is required").with_field("node")),
        reference => Ok(find::node(&state, reference)?.id),
    }
}

pub(super) fn show(state: &State, name: &str) -> wire::SwarmVolume {
    let volume = state.volume(name);
    let claim = volume.map(|volume| &volume.body);
    let node = |id| volume_node(state, id);
    let distinct: BTreeSet<NodeId> = state
        .distinct_copies(name)
        .map(|(node, _)| node.id)
        .collect();
    let copies = state
        .volume_copies(name)
        .map(|(holder, copy)| wire::VolumeCopy {
            node: node(holder.id),
            has_service_data: distinct.contains(&holder.id)
                && (copy.has_task_data || copy.epoch != 0),
            kind: claim
                .map_or("", |claim| copy_kind(claim, holder.id, copy.epoch))
                .to_owned(),
        });
    let mut shown = wire::SwarmVolume {
        name: name.to_owned(),
        status: claim
            .map_or("unclaimed", |claim| status(state, name, claim))
            .into(),
        copies: copies.collect(),
        services: volume.map_or_else(Vec::new, |volume| volume_services(state, volume)),
        ..wire::SwarmVolume::default()
    };
    let is_settled = matches!(
        shown.status,
        wire::VolumeState::Ready | wire::VolumeState::Unclaimed
    );
    if is_settled
        && shown.copies.len() > 1
        && matches!(export_source(state, name), Err(AmbiguousCopy::Split { .. }))
    {
        shown.status = wire::VolumeState::Split;
    }
    if let Some(claim) = claim {
        shown.home = claim.home.map(node);
        shown.moving = claim.moving.map(|moving| wire::VolumeMove {
            to: node(moving.to),
            phase: moving.phase.as_str().into(),
        });
        shown.move_error = claim
            .failure
            .as_ref()
            .map(|failure| failure.message.clone())
            .unwrap_or_default();
    }
    shown
}

fn copy_kind(claim: &VolumeState, node: NodeId, epoch: u64) -> &'static str {
    let is_home = claim.home == Some(node) && (epoch == claim.epoch || !claim.has_data);
    if is_home || claim.moving.is_some_and(|moving| moving.epoch == epoch) {
        "current"
    } else if claim.supersedes(epoch) {
        "outdated"
    } else if epoch > claim.last_epoch {
        "newer"
    } else {
        "separate"
    }
}

fn status(state: &State, name: &str, claim: &VolumeState) -> &'static str {
    let Some(home) = claim.home else {
        return "released";
    };
    let Some(home) = state
        .node(&home)
        .filter(|node| node.status.state != NodeState::Down)
    else {
        return "unavailable";
    };
    if claim.moving.is_some() {
        "moving"
    } else if claim.must_exist() && !home.description.extensions.volumes.contains_key(name) {
        "missing"
    } else {
        "ready"
    }
}
