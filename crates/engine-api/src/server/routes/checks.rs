//! What the services of a project do. See [`shoal_manager::projects::checks`].

use std::collections::BTreeMap;

use axum::extract::Path;
use shoal_manager::{
    State,
    projects::{
        checks::{Request, Sighting, writers},
        deployments::facts,
    },
};
use shoal_types::behavior::{ImageTraits, Loss};

use super::deployments::check_stack;
use crate::{
    server::{
        access::auth::Caller,
        backend::Backend,
        body::Json,
        error::{ApiResult, invalid},
    },
    wire,
};

/// The most entries of each list in a request.
const MAX_ENTRIES: usize = 1000;

pub(crate) async fn check(
    backend: Backend,
    caller: Caller,
    stack: Path<String>,
    body: Json<wire::ChecksRequest>,
) -> ApiResult<Json<wire::Checks>> {
    if body.0.learn && !body.0.accept.is_empty() {
        let problem = "with Learn, use POST /swarm/stacks/{name}/acceptance";
        return Err(invalid("Accept", problem));
    }
    accept(backend, caller, stack, body).await
}

pub(crate) async fn accept(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
    Json(body): Json<wire::ChecksRequest>,
) -> ApiResult<Json<wire::Checks>> {
    check_stack(&caller, "name", &stack)?;
    let wire::ChecksRequest {
        pages,
        learn,
        confirm,
        accept,
        depends_on,
    } = body;
    let dependencies = depends_on
        .values()
        .map(Vec::len)
        .fold(depends_on.len(), usize::max);
    for (field, length) in [("Accept", accept.len()), ("DependsOn", dependencies)] {
        if length > MAX_ENTRIES {
            return Err(invalid(field, format!("use at most {MAX_ENTRIES} entries")));
        }
    }

    let manager = backend.manager()?;
    manager.state().await?;
    let verdict = manager
        .check_project(
            &stack,
            &Request {
                pages,
                learn,
                confirm,
                accept,
                depends_on,
            },
        )
        .await?;

    let losses = verdict.findings.iter().map(|own| wire::LostFact {
        task: own.task.map(|id| id.to_string()).unwrap_or_default(),
        is_pending: own.is_pending,
        ..show_loss(&own.loss)
    });
    Ok(Json(wire::Checks {
        losses: losses.collect(),
        services: verdict.services.into_iter().map(show).collect(),
    }))
}

fn show(sighting: Sighting) -> wire::ServiceChecks {
    let Sighting {
        name,
        behavior,
        unchecked,
        is_unreachable,
    } = sighting;
    let mounts = behavior
        .mounts
        .into_iter()
        .map(|(target, usage)| wire::MountChecks {
            is_writable: usage.is_writable,
            is_replaced: usage.content.as_ref().is_some_and(|own| own.is_replaced),
            is_deleted: usage.content.as_ref().is_some_and(|own| own.is_deleted),
            is_unlinked: usage.content.as_ref().is_some_and(|own| own.is_unlinked),
            open: usage
                .directories
                .iter()
                .map(|own| format!("{target}/{own}").trim_end_matches('/').to_owned())
                .collect(),
            has_plain_files: usage.directories.is_empty()
                && usage.content.as_ref().is_some_and(|own| !own.has_database),
            subdirectories: usage
                .content
                .and_then(|own| own.subdirectories)
                .map(Vec::from_iter),
            target,
        });
    wire::ServiceChecks {
        name,
        unchecked,
        is_unreachable,
        ports: behavior.ports.into_iter().collect(),
        pages: behavior
            .pages
            .into_iter()
            .map(|(name, (_, status))| (name, status.0))
            .collect(),
        mounts: mounts.collect(),
        unmounted_databases: behavior.unmounted_databases.into_iter().collect(),
    }
}

fn show_loss(loss: &Loss) -> wire::LostFact {
    wire::LostFact {
        id: loss.id(),
        kind: loss.kind,
        service: loss.service.clone(),
        message: loss.message.clone(),
        ..wire::LostFact::default()
    }
}

pub(super) fn losses(state: &State, stack: &str) -> Vec<wire::LostFact> {
    facts::of(state, stack)
        .into_iter()
        .flat_map(|facts| &facts.losses)
        .map(show_loss)
        .collect()
}

pub(super) fn removed_writers(state: &State, stack: &str) -> Vec<wire::DataEntry> {
    let entries = writers::removed(state, stack).map(|(volume, writer)| wire::DataEntry {
        source: volume.to_owned(),
        subpath: writer.subpath.clone(),
        service: writer.service.clone(),
        target: writer.target.clone(),
        image: writer.image.clone(),
        ..wire::DataEntry::default()
    });
    entries.collect()
}

pub(super) fn foreign_volumes(state: &State, caller: &Caller, stack: &str) -> wire::Map {
    writers::ambiguous(state, stack)
        .filter(|(_, owner)| caller.sees_stack(Some(owner)))
        .map(|(volume, owner)| (volume.to_owned(), owner.to_owned()))
        .collect()
}

/// A registry may have deleted these images by now.
pub(super) fn images(state: &State, stack: &str) -> BTreeMap<String, ImageTraits> {
    let baselines = facts::of(state, stack)
        .into_iter()
        .flat_map(|facts| facts.services.values());
    let removed = writers::removed(state, stack).map(|(_, own)| (&own.image, &own.traits));
    let all = removed.chain(baselines.map(|own| (&own.image, &own.behavior.image)));
    all.filter(|(_, traits)| **traits != ImageTraits::default())
        .map(|(image, traits)| (image.clone(), traits.clone()))
        .collect()
}
