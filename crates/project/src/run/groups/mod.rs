//! Asks the leader where the groups of a deployment will run.

pub(crate) mod forecast;
pub(crate) mod locate;

use std::collections::BTreeMap;

use shoal_api_types::{
    client::Client,
    convert::options,
    wire::{DeployedService, DeploymentCheck, DeploymentVerdict},
};
use shoal_compose::Loaded;

use self::{forecast::Forecaster, locate::locate_host_paths};
use super::outside::Deployment;
use crate::{
    error::{Error, Result},
    model::{
        existing::Existing,
        forecast::Forecast,
        step::{Plan, Step},
    },
    translate::{
        groups::{
            labels::{keep_ungrouped, resolve_links, set_nodes},
            members::{is_filled, stays},
            notes::{describe, proxy_note, refusal},
        },
        proxies::{self, Reach},
    },
};

/// Fails if a group cannot run on any node.
pub async fn plan(
    deployment: &mut Deployment<'_>,
    existing: &Existing,
    loaded: &mut Loaded,
    forecaster: Forecaster<'_>,
) -> Result<Forecast> {
    resolve_links(&mut deployment.desired, &deployment.stack, loaded);
    loaded.report.check()?;
    locate_host_paths(deployment, existing, loaded, forecaster.prunes).await?;

    // An empty label turns the automatic links off.
    let mut proxies = proxies::find(&deployment.desired);
    let labels: Vec<_> = deployment
        .desired
        .specs()
        .map(|spec| spec.labels.clone())
        .collect();
    for spec in deployment.desired.specs() {
        if spec
            .labels
            .get(options::GROUP_WITH)
            .is_some_and(String::is_empty)
        {
            proxies.retain(|proxy| *proxy != spec.name);
        }
    }

    // The links of a proxy are a guess, so they give way to constraints and data.
    let (mut verdict, mut unseen) = (DeploymentVerdict::default(), BTreeMap::new());
    for reach in [Reach::Stack, Reach::Backends, Reach::Nothing] {
        for (service, labels) in deployment.desired.services.iter_mut().zip(&labels) {
            service.spec.labels.clone_from(labels);
        }
        for proxy in &proxies {
            unseen.insert(proxy, proxies::link(&mut deployment.desired, proxy, reach));
        }

        let Some(answer) = forecaster.ask(deployment, existing).await? else {
            let note =
                "The project is too large to plan its groups; they get their nodes as they start";
            loaded.report.plan_notes.push(note.to_owned());
            return Ok(Forecast::default());
        };
        verdict = answer;
        let mut refused = verdict
            .groups
            .iter()
            .filter(|group| !group.problem.is_empty());
        if !refused.any(|group| group.services.iter().any(|name| proxies.contains(name))) {
            break;
        }
    }

    let warnings = keep_ungrouped(&mut deployment.desired, existing, &verdict.groups);
    if !warnings.is_empty()
        && let Some(answer) = forecaster.ask(deployment, existing).await?
        && answer.problems.is_empty()
    {
        verdict = answer;
        deployment.cx.notes(&warnings);
        loaded.report.plan_notes.extend(warnings);
    }

    for group in verdict
        .groups
        .iter()
        .filter(|group| !group.problem.is_empty())
    {
        let first = deployment
            .desired
            .specs()
            .find(|spec| group.services.contains(&spec.name));
        let name = first.map_or("", |spec| deployment.stack.short_name(&spec.name));
        loaded.report.problem(&["services", name], refusal(group));
    }
    loaded.report.check()?;

    let notes = &mut loaded.report.plan_notes;
    for group in &verdict.groups {
        if !group.node.is_empty() && stays(group) {
            loaded.report.standing_notes.extend(describe(group));
        } else {
            notes.extend(describe(group));
        }
    }
    notes.extend(
        unseen
            .iter()
            .map(|(proxy, others)| proxy_note(proxy, others)),
    );
    set_nodes(&mut deployment.desired, existing, &verdict.groups);
    Ok(Forecast::of(&verdict, |name| {
        is_filled(&deployment.desired, name)
    }))
}

/// Describes the groups that a rollback moves, and the volumes that it finds empty. Fails if a
/// group could not run on any node.
pub(crate) async fn check_rollback(api: &Client, plan: &mut Plan) -> Result<Forecast> {
    let mut request = DeploymentCheck::default();
    for step in &plan.steps {
        match step {
            Step::Remove(service) => request.remove.push(service.id.clone()),
            Step::Submit(submission) => request.services.push(DeployedService {
                id: submission.old.as_ref().map(|old| old.id.clone()),
                spec: submission.spec.clone(),
            }),
            _ => {}
        }
    }
    let verdict = match api.check_deployment(&request).await {
        Err(error) if error.status() == Some(413) => return Ok(Forecast::default()),
        verdict => verdict?,
    };

    if let Some(group) = verdict
        .groups
        .iter()
        .find(|group| !group.problem.is_empty())
    {
        return Err(Error::message(format!(
            "cannot roll back: {}",
            refusal(group)
        )));
    }
    let moved = verdict.groups.iter().filter(|group| !stays(group));
    plan.notes.extend(moved.flat_map(describe));
    let forecast = Forecast::of(&verdict, |_| false);
    plan.data.extend(forecast.lines.values().cloned());
    Ok(forecast)
}
