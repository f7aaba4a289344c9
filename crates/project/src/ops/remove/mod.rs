//! Removes a project, with or without its data.

pub mod objects;
pub mod purge;

use shoal_api_types::wire::{ChecksRequest, FollowPhase, Map};

use crate::{
    error::{Error, Result},
    model::{hazard::Hazard, stack::Stack},
    plan::hazards::discarded,
    run::{context::Context, expiry, hazards::usage, survey::followed_source},
};

pub struct Removal {
    /// Empty if the project does not exist.
    pub lines: Vec<String>,
    /// Selects [`purge::run`] instead of [`objects::run`].
    pub deletes_data: bool,
    /// See [`purge::Preview::hazards`].
    pub hazards: Map,
    /// See [`purge::Preview::volumes`].
    pub volumes: Vec<String>,
    /// The data that ends with the tasks, although the user means to keep the project's data.
    pub discarded: Vec<Hazard>,
}

/// Finds the databases outside volumes that the removal of the stack `name` would discard.
pub async fn databases(cx: &Context, name: &str) -> Result<Vec<Hazard>> {
    let seen = usage(cx, name).await?;
    Ok(seen.iter().flat_map(discarded::databases).collect())
}

/// Tells the leader that a user has accepted [`Removal::discarded`]. It refuses the removal otherwise.
pub async fn give_up(cx: &Context, name: &str, discarded: &[Hazard]) -> Result {
    if !discarded.is_empty() {
        let request = ChecksRequest {
            learn: true,
            accept: discarded.iter().map(|own| own.id.clone()).collect(),
            ..ChecksRequest::default()
        };
        cx.check_stack(name, &request).await?;
    }
    Ok(())
}

pub async fn plan(cx: &Context, name: &str, with_volumes: bool) -> Result<Removal> {
    let stack = Stack(name);
    let deletes_data = with_volumes || expiry::is_fork(cx, name).await;
    let services = cx.services(&stack.filters(), false).await?;

    let mut lines: Vec<String> = services
        .iter()
        .map(|service| format!("remove service {}", stack.short_name(&service.spec.name)))
        .collect();
    lines.sort();
    let source = followed_source(cx, name).await?;
    // A token ends the updates only by removing the last service.
    if source.is_some()
        && services.is_empty()
        && !deletes_data
        && cx.follow_status(name).await?.phase != FollowPhase::Paused
        && !cx.whoami().await?.stack.is_empty()
    {
        return Err(Error::message(format!(
            "{name} has no services, but follows a repository, which only an administrator can end"
        )));
    }
    lines.extend(source.map(|source| format!("stop following {source}")));

    let (mut hazards, mut volumes) = (Map::new(), Vec::new());
    let rest = if deletes_data {
        let preview = purge::preview(cx, name).await?;
        lines.extend(preview.lines);
        (hazards, volumes) = (preview.hazards, preview.volumes);
        "delete its stored variables, logs and images, and its restore points except for backups"
    } else {
        "keep its volumes and stored variables (--volumes deletes them)"
    };
    if !lines.is_empty() {
        lines
            .extend(["remove its networks, secrets, configs and history", rest].map(str::to_owned));
    }

    let mut discarded = Vec::new();
    if !deletes_data && !services.is_empty() {
        let seen = usage(cx, name).await?;
        discarded.extend(
            services
                .iter()
                .flat_map(|own| discarded::of(&own.spec, &seen)),
        );
    }
    Ok(Removal {
        lines,
        deletes_data,
        hazards,
        volumes,
        discarded,
    })
}
