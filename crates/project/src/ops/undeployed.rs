//! Prepares a service of an inactive profile for `project run`, without deploying it.

use futures_util::FutureExt as _;
use shoal_api_types::wire::ServiceSpec;
use shoal_compose::Sources;
use shoal_types::object::project::Action;

use super::deploy::{Start, share_digests};
use crate::{
    error::Result,
    model::{
        existing::Existing,
        options::Options,
        spec,
        stack::Stack,
        step::{Content, Step, Submission},
    },
    plan::steps::{self, Mode},
    run::{context::Context, prepare, rollout::Rollout, submit::Submitter},
};

/// Builds the image of `service`, creates the objects that it lacks, and returns its spec.
/// Returns `None` unless the project's files have the service in a profile.
pub async fn prepare(
    cx: &Context,
    stack: Stack<'_>,
    sources: &Sources,
    service: &str,
    with_registry_auth: bool,
) -> Result<Option<ServiceSpec>> {
    let key = service.replace('.', "-");
    let options = Options {
        services: vec![key.clone()],
        with_registry_auth,
        ..Options::default()
    };
    let mut selected = sources.clone();
    selected.one_off = Some(key.clone());
    if shoal_compose::Outline::read(sources).is_err() {
        return Ok(None);
    }

    // The whole project is translated, because its services share paths and variables.
    let mut start = Start::read(cx, &selected, Some(stack.0), None)
        .boxed_local()
        .await?;
    let found = start.loaded.project.services.0.get_mut(&key);
    let Some(found) = found.filter(|found| !found.profiles.is_empty()) else {
        return Ok(None);
    };
    found.ports = Default::default();

    let prepared = prepare::run(
        cx,
        &options,
        start.loaded,
        start.survey,
        Stack(stack.0),
        Default::default(),
    );
    let mut prepared = prepared.boxed_local().await?;
    share_digests(cx, &mut prepared).await;
    let (desired, existing) = (&prepared.desired, &prepared.survey.existing);
    prepared.survey.check(Action::Deploy)?;

    let name = stack.scope(&key);
    let Some(own) = desired.services.iter().find(|new| new.spec.name == name) else {
        return Ok(None);
    };
    let (mut spec, submitter) = (own.unresolved(), Submitter::new(cx, &options));
    submitter.pin(None, &mut spec).await?;

    let mut plan = steps::plan(desired, existing, Mode::Project, false);
    plan.steps.retain(|step| is_needed(step, &spec, existing));
    let mut rollout = Rollout::new(submitter, &stack, true);
    plan.execute(&mut rollout).await?;

    cx.note(format!(
        "{service} is not deployed, so it runs as the local files describe it"
    ));
    rollout.bind(&Submission::new(None, spec)).await.map(Some)
}

/// Returns whether `step` provides an object for `spec`, and changes none that is in use.
fn is_needed(step: &Step, spec: &ServiceSpec, existing: &Existing) -> bool {
    match step {
        Step::CreateNetwork(network) => {
            let mut attached = spec.task_template.networks.iter();
            attached.any(|attachment| attachment.target == network.name)
        }
        Step::Store(kind, data, Content::New | Content::Replaced) => {
            let uses = |spec: &ServiceSpec| {
                spec::files(spec, *kind)
                    .iter()
                    .any(|file| file.source() == data.name)
            };
            uses(spec) && !existing.services.iter().any(|service| uses(&service.spec))
        }
        _ => false,
    }
}
