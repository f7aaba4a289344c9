//! The cluster's side of a migration. A rename ends in the same way.

use futures_util::{FutureExt as _, future::LocalBoxFuture};
use serde_json::Value;
use shoal_api_types::wire::{DeploymentDetails, LeaseRelease, LeaseSpec, Recipe};
use shoal_types::object::project::Action;

use crate::{
    error::Result,
    model::{
        desired::Desired,
        options::Options,
        spec,
        stack::Stack,
        step::{Plan, Step, Until},
    },
    plan::steps,
    run::{
        context::Context,
        lease::Lease,
        prepare,
        rollout::Rollout,
        submit::Submitter,
        survey::{self, FullSurvey},
    },
};

/// Converts a Compose file without builds, variables or relative paths. It changes nothing.
pub async fn prepare(cx: &Context, name: &str, file: &Value) -> Result<Desired> {
    let loaded = shoal_compose::generated(name, file);
    let mut survey = FullSurvey::read(cx, name, false).boxed_local().await;
    if let Ok(survey) = &mut survey {
        survey.project.variables = None;
    }
    let prepared = prepare::run(
        cx,
        &Options::default(),
        loaded,
        survey,
        Stack(name),
        Default::default(),
    )
    .boxed_local()
    .await?;

    let mut desired = prepared.desired;
    steps::initializers_first(&mut desired.services);
    Ok(desired)
}

/// Returns the terms of a lease for `action`, whose success the history lists with `cause`.
pub fn lease_spec(name: &str, action: Action, cause: &str) -> LeaseSpec {
    LeaseSpec {
        name: name.to_owned(),
        action,
        details: Some(DeploymentDetails {
            cause: cause.to_owned(),
            ..DeploymentDetails::default()
        }),
        ..LeaseSpec::default()
    }
}

/// Performs `plan` in the stack of `lease`. A failure undoes nothing.
pub fn execute<'a>(
    lease: &'a Lease,
    plan: &'a Plan,
    with_registry_auth: bool,
) -> LocalBoxFuture<'a, Result> {
    Box::pin(async move {
        let options = Options {
            with_registry_auth,
            ..Options::default()
        };
        let (submitter, stack) = (Submitter::new(&lease.cx, &options), Stack(&lease.spec.name));
        plan.execute(&mut Rollout::watched(submitter, &stack, false))
            .await
    })
}

/// Waits for the stack's services, and records them as a deployment.
pub async fn finish(lease: &Lease, recipe: Option<Recipe>) -> Result {
    let (cx, stack) = (&lease.cx, Stack(&lease.spec.name));
    let services = survey::snapshot(cx, &stack).await?.services;
    let mut plan = Plan::default();
    for service in &services {
        plan.steps.insert(0, Step::Keep(Box::new(service.clone())));
        plan.steps
            .push(Step::Await(service.spec.name.clone(), Until::Ready));
    }
    execute(lease, &plan, false).await?;

    let lasting = services
        .iter()
        .filter(|service| !spec::runs_once(&service.spec));
    let names: Vec<String> = lasting.map(|service| service.spec.name.clone()).collect();
    lease
        .commit(
            &names,
            LeaseRelease {
                recipe,
                ..LeaseRelease::default()
            },
        )
        .await
        .map(drop)
}
