//! Reads the cluster's facts, translates the project, lets the leader check the
//! result, and then uploads and builds.

use std::mem::take;

use shoal_api_types::convert::options;
use shoal_compose::Loaded;

use super::{
    builds,
    context::Context,
    dry_run,
    groups::{self, forecast},
    outside::Deployment,
    pull_policy,
    submit::Submitter,
    survey::FullSurvey,
    uploads, variables,
};
use crate::{
    error::{Error, Result},
    model::{
        build::CONNECTIONS,
        desired::Desired,
        event::{Event, Reporter as _},
        existing::Existing,
        notes::Notes,
        options::Options,
        stack::Stack,
        survey::Survey,
    },
    plan::{decide::Prepared, promotion, provenance::Provenance},
    translate::{
        build_inputs::Doubts,
        isolation::facts,
        platforms::Architectures,
        project::{Facts, Translation, translate},
        route_keys::{PAGES, ROLLBACK},
        subset,
        unfetched::Checkout,
    },
};

pub(crate) async fn run(
    cx: &Context,
    options: &Options,
    mut loaded: Loaded,
    survey: Result<FullSurvey>,
    stack: Stack<'_>,
    checkout: Checkout,
) -> Result<Prepared> {
    let read = async {
        let mut survey = survey?;
        Ok((read_facts(cx, &loaded, &mut survey).await?, survey))
    };
    let read: Result<_> = Box::pin(read).await;

    // Errors in the files are reported first, even if there is no cluster.
    let assumed = Facts::default();
    let translated = translate(
        &mut loaded,
        read.as_ref().map_or(&assumed, |(facts, ..)| facts),
        options,
    );
    if translated.is_ok() || loaded.report.check().is_ok() {
        cx.notes(
            loaded
                .report
                .warnings()
                .iter()
                .chain(&loaded.report.notices),
        );
    }
    let Translation {
        desired,
        selected,
        mut builds,
        uploads,
        notes,
    } = translated.map_err(|error| error.wrap("", checkout.hint()))?;
    let (
        Facts {
            mut existing,
            mut architectures,
            ..
        },
        FullSurvey {
            project: mut survey,
            sees_cluster,
            is_unattended,
            manager,
            ..
        },
    ) = read?;

    let build_settings = promotion::settings(&builds, &loaded.directory);
    if let Some(source) = &options.promotion {
        promotion::check_settings(source, &build_settings)?;
    } else if !builds.is_empty() {
        cx.open_connections(builds.len().min(2) * CONNECTIONS);
        cx.caller.expect_build(cx);
    }

    // The cluster's objections come before the builds, which may take minutes.
    let mut deployment = Deployment { cx, stack, desired };
    let requests = dry_run::requests(
        &deployment.desired,
        &existing,
        &deployment.stack,
        options.prunes,
    );
    let (support, answers, outside, uploads) = tokio::join!(
        check_support(cx, &deployment.stack, &deployment.desired),
        dry_run::send(cx, requests),
        deployment.read_outside(),
        uploads.look_up(cx, &deployment.stack),
    );
    support?;
    let (answers, outside) = (answers?, outside?);
    for problem in answers.problems() {
        cx.report(Event::Refused(problem))?;
    }
    let (replaced, protection) = answers.report(&mut loaded, &deployment.stack);
    loaded.report.check()?;
    outside.add_data(&mut existing);
    existing.replaced = replaced;

    let submitter = Submitter::new(cx, options);
    architectures
        .choose(
            submitter,
            &mut deployment,
            &existing,
            &mut builds,
            options.prunes,
        )
        .await?;
    let forecaster = forecast::Forecaster {
        answers: &answers,
        prunes: options.prunes,
    };
    let forecast = groups::plan(&mut deployment, &existing, &mut loaded, forecaster).await?;
    subset::restrict(&mut deployment.desired, &existing, &selected);
    deployment.check(&existing, &outside, &survey.all_services)?;

    let mut provenance = Provenance::default();
    for upload in uploads? {
        upload
            .send(
                cx,
                &deployment.stack,
                &mut deployment.desired,
                &mut provenance,
            )
            .await?;
    }
    let mut doubts = Doubts::new(&loaded, is_unattended, checkout);
    let (stack, desired) = (&deployment.stack, &mut deployment.desired);
    let built = if let Some(source) = &options.promotion {
        let (images, lines) = builds::promote(source, &builds, stack, desired)?;
        loaded.report.plan_notes.extend(lines);
        images
    } else {
        let memory = manager.info.mem_total;
        builds::build(
            cx,
            builds,
            memory,
            stack,
            desired,
            &mut provenance,
            &mut doubts,
        )
        .await?
    };
    let users = desired
        .specs()
        .filter(|spec| built.iter().any(|image| image == spec.image()));
    let built_services = users.map(|spec| spec.name.clone()).collect();
    // The stack may have changed during a build, unless its result came from the cache.
    if !built.iter().all(|image| is_deployed(image, &existing)) {
        let (newer, outside) = tokio::join!(
            Box::pin(Survey::read(cx, deployment.stack.0, false)),
            deployment.read_outside()
        );
        survey = newer?;
        existing.refresh(take(&mut survey.existing));
        outside?.add_data(&mut existing);
    }
    let unpulled =
        pull_policy::apply(cx, &loaded, &mut deployment, options.with_registry_auth).await?;

    let specs = deployment.desired.services.iter().map(|new| &new.spec);
    let notes = Notes {
        changing: take(&mut loaded.report.plan_notes),
        standing: take(&mut loaded.report.standing_notes),
        protection: forecast.protection.clone().unwrap_or(protection.notes),
        images: specs
            .map(|spec| (spec.name.clone(), spec.image().to_owned()))
            .collect(),
        sees_cluster,
        ..notes
    };
    Ok(Prepared {
        survey: Survey { existing, ..survey },
        desired: deployment.desired,
        is_unattended,
        doubts,
        unpulled,
        architectures,
        forecast,

        notes,
        snapshot_volumes: protection.snapshot_volumes,
        has_protected_data: protection.has_protected_data,
        provenance: Some(provenance),
        builds: options
            .services
            .is_empty()
            .then_some((build_settings, built_services)),
        ..Prepared::default()
    })
}

async fn read_facts(cx: &Context, loaded: &Loaded, survey: &mut FullSurvey) -> Result<Facts> {
    let stack = Stack(&loaded.name);
    let (isolation, paths, equal) = tokio::try_join!(
        facts::Facts::read(cx, loaded, survey),
        uploads::read_earlier(cx, loaded, survey),
        variables::compare(cx, loaded, &stack),
    )?;

    Ok(Facts {
        cluster: survey.manager.cluster(),
        architectures: Architectures::of(survey),
        existing: take(&mut survey.project.existing),
        storage: survey.project.history.storage.clone(),
        fork: survey.project.history.fork.clone(),
        isolation,
        paths: Some(paths),
        equal_variables: survey.project.variables.as_ref().map(|_| equal),
    })
}

fn is_deployed(image: &str, existing: &Existing) -> bool {
    let mut services = existing.services.iter();
    services.any(|service| service.spec.image() == image)
}

/// Fails if the cluster would store the labels without acting on them.
pub(crate) async fn check_support(cx: &Context, stack: &Stack<'_>, desired: &Desired) -> Result {
    let mut services = desired.services.iter();
    if !services.any(|service| options::has_response_options(&service.spec.labels)) {
        return Ok(());
    }

    match cx.stack_responses(stack.0).await {
        Ok(_) => Ok(()),
        Err(error) if error.status() == Some(404) => Err(Error::message(format!(
            "the daemon does not support {PAGES} and {ROLLBACK}, which need Shoal"
        ))),
        Err(error) => {
            Err(Error::from(error).wrap(format!("cannot use {PAGES} or {ROLLBACK}: "), ""))
        }
    }
}
