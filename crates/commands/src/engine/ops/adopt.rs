//! The steps of a deployment that `shoal migrate` uses, so that its stacks are ordinary ones.

use futures_util::FutureExt as _;
use serde_json::Value;
use shoal_api_types::wire::LeaseRelease;

use crate::{
    deploy::submitter,
    engine::{
        error::Result,
        model::{
            desired::Desired,
            history::History,
            journal::{Mask, Origin},
            spec,
            stack::Stack,
            step::{Plan, Step, Until},
        },
        plan::steps,
        run::{
            lease::{Lease, local_user},
            prepare,
            rollout::Rollout,
            survey::{self, Survey},
        },
        translate::{migrated, project::Options},
    },
    session::Session,
};

/// Converts a Compose file without builds, variables or relative paths. It changes nothing.
pub(crate) async fn prepare(session: &Session, name: &str, file: &Value) -> Result<Desired> {
    let loaded = shoal_compose::generated(name, file);
    let survey = Survey::read(&session.api, &Stack(name)).boxed_local().await;
    let prepared = prepare::run(
        session,
        &Options::default(),
        loaded,
        survey,
        Ok(false),
        Stack(name),
    )
    .boxed_local()
    .await?;

    let mut desired = prepared.deployment.desired;
    steps::initializers_first(&mut desired.services);
    Ok(desired)
}

/// Waits for the stack's services, and records them as a deployment. A failure undoes nothing.
pub(crate) async fn finish(session: &Session, name: &str, cause: &str) -> Result {
    let (api, stack) = (&session.api, Stack(name));
    let services = survey::snapshot(api, &stack).await?.services;
    let mut plan = Plan::default();
    for service in &services {
        plan.steps.insert(0, Step::Keep(Box::new(service.clone())));
        plan.steps
            .push(Step::Await(service.spec.name.clone(), Until::Ready));
    }
    let mut rollout = Rollout::watched(submitter(session, &Options::default()), &stack, false);
    plan.execute(&mut rollout).await?;
    migrated::check_finished(&survey::snapshot(api, &stack).await?.services)?;

    let history = History::read(api, &stack).await?;
    let details = Origin::caused_by(cause).details(&plan, &Mask::of(&plan, &services));
    let lease = Lease::acquire(api, &stack, &history, None, local_user(), details, 0).await?;
    let lasting = services
        .iter()
        .filter(|service| !spec::runs_once(&service.spec));
    let names: Vec<String> = lasting.map(|service| service.spec.name.clone()).collect();
    lease
        .commit(&names, LeaseRelease::default())
        .await
        .map(drop)
}
