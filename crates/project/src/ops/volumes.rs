//! Checks the projects whose volume is restored or moved. Those operations belong to no project,
//! but a site breaks just as well if its database returns to an old password.

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::{
    client::Filters,
    wire::{RestorePlan, Service, VolumeState},
};

use super::restore::DEFAULT_TIMEOUT;
use crate::{
    error::{Error, Result},
    model::{
        event::Channel,
        hazard::Kind,
        history::History,
        options::OnLoss,
        spec::mounts,
        stack::{NAMESPACE, Stack},
    },
    plan::{evidence, safety::Safety},
    run::{checks::Checker, context::Context, ready, retry::retry},
};

/// Fails unless the services of a restored volume run, and their projects do what they did before.
pub async fn check_restore(
    cx: &Context,
    plan: &RestorePlan,
    consent: &Safety,
    quiet: bool,
) -> Result {
    let all = cx.services(&Filters::default(), false).await?;
    let users: Vec<_> = named(&all, &plan.services).collect();
    let projects = projects(cx, users.iter().copied()).await?;

    // After the loss of a node, only the restore of the last volume can bring a project back.
    let lost = lost_volumes(cx, &all, &users).await?;
    if !lost.is_empty() {
        return cx.line(format!(
            "The services were not checked, because they also need the data of: {}",
            lost.join(", ")
        ));
    }

    for (name, history) in &projects {
        cx.notes(history.lost_migrations(name));
    }

    let started = users.iter().filter(|own| !own.is_held());
    let ids: Vec<_> = started.map(|own| own.id.clone()).collect();
    let timeout = Duration::from_secs(DEFAULT_TIMEOUT.into());
    if !ids.is_empty() {
        let mut board = cx.board(Channel::Notes, quiet);
        let problems = ready::until_running(cx, &ids, false, timeout, &mut *board).await?;
        if !problems.is_empty() {
            let lines = problems.join("\n  ");
            return Err(Error::message(format!(
                "its services are not ready:\n  {lines}"
            )));
        }
    }

    let mut request = evidence::request(consent, &[], None);
    request.accept.extend(replaced_data(plan, &users));
    for (name, history) in &projects {
        let mut checker = Checker::new(cx, name, history, request.clone(), quiet);
        checker.way_back = Some(format!(
            "The replaced data is listed by: shoal volume snapshot ls {}",
            plan.volume
        ));
        let evidence = Box::pin(checker.settle()).await?;
        Box::pin(checker.conclude(&evidence.lost, true)).await?;
    }
    Ok(())
}

/// Runs `change`, which restarts `services` and returns why it must be undone, if so. Otherwise
/// returns the same if a project of those services no longer does what it did.
pub async fn checked(
    cx: &Context,
    services: &[String],
    (consent, on_loss): (&Safety, OnLoss),
    quiet: bool,
    change: impl Future<Output = Result<Option<String>>>,
) -> Result<Option<String>> {
    let all = cx.services(&Filters::default(), false).await?;
    let projects = projects(cx, named(&all, services)).await?;
    let mut checkers = Vec::new();
    for (name, history) in &projects {
        let request = evidence::request(consent, &[], None);
        let mut checker = Checker::new(cx, name, history, request, quiet);
        checker.on_loss = on_loss;
        checker.begin(true).await?;
        checkers.push(checker);
    }

    if let Some(failure) = change.await? {
        return Ok(Some(failure));
    }
    for checker in &checkers {
        let caused = Box::pin(checker.settle()).await?.caused();
        if let Err(failure) = Box::pin(checker.permit(&caused)).await {
            return Ok(Some(failure.to_string()));
        }
        Box::pin(checker.conclude(&caused, true)).await?;
    }
    Ok(None)
}

fn named<'a>(all: &'a [Service], names: &[String]) -> impl Iterator<Item = &'a Service> {
    all.iter().filter(|own| names.contains(&own.spec.name))
}

fn stack_of(service: &Service) -> Option<&String> {
    service.spec.labels.get(NAMESPACE)
}

/// Returns the stacks of `services` that `shoal deploy` has recorded. Only those have facts.
pub(super) async fn projects<'a>(
    cx: &Context,
    services: impl Iterator<Item = &'a Service>,
) -> Result<Vec<(&'a str, History)>> {
    let mut projects = Vec::new();
    for name in services.filter_map(stack_of).collect::<BTreeSet<_>>() {
        let history = retry(cx, async |_| History::read(cx, &Stack(name)).await).await?;
        if !history.records.is_empty() {
            projects.push((name.as_str(), history));
        }
    }
    Ok(projects)
}

/// Returns the volumes without data that `users`, or other services of their stacks, wait for.
async fn lost_volumes(cx: &Context, all: &[Service], users: &[&Service]) -> Result<Vec<String>> {
    let is_related = |other: &Service| {
        let is_peer = |own: &Service| stack_of(own).is_some() && stack_of(own) == stack_of(other);
        users.iter().any(|own| own.id == other.id || is_peer(own))
    };

    let mut volumes = cx.swarm_volumes(&Filters::default()).await?;
    volumes.retain(|volume| {
        matches!(
            volume.status,
            VolumeState::Unavailable | VolumeState::Missing | VolumeState::Restoring
        ) && named(all, &volume.services).any(is_related)
    });
    Ok(volumes.into_iter().map(|volume| volume.name).collect())
}

/// Returns the IDs of the facts about the files that a restore has replaced on purpose.
fn replaced_data(plan: &RestorePlan, users: &[&Service]) -> Vec<String> {
    let mut ids = Vec::new();
    for user in users {
        let others = &plan.other_volumes;
        let replaced = mounts(&user.spec).iter();
        let replaced = replaced.filter(|mount| !others.contains(&mount.source));
        ids.extend(
            replaced.map(|own| Kind::Lost.id(&format!("{}:{}", user.spec.name, own.target))),
        );
    }
    ids
}
