//! Reads the cluster's facts, [translates](crate::engine::translate::project) the project, lets the leader check the
//! result, and then uploads and builds.

use std::mem::take;

use shoal_api_types::{client::Client, convert::options, wire::Service};
use shoal_compose::Loaded;

use super::{
    builds, dry_run,
    groups::{self, forecast},
    outside::Deployment,
    pull_policy,
    survey::{Survey, read_existing},
    uploads, variables,
};
use crate::{
    deploy::{submitter, unattended},
    engine::{
        error::{CliError, Result},
        model::{
            desired::Desired, existing::Existing, forecast::Forecast, history::History,
            notes::Notes, stack::Stack,
        },
        plan::provenance::Provenance,
        translate::{
            isolation::facts,
            paths::updates,
            platforms::Architectures,
            project::{Facts, Options, Translation, translate},
            route_keys::{PAGES, ROLLBACK},
            subset,
        },
    },
    session::Session,
    stack::compose,
};

/// The inputs of a plan.
pub(crate) struct Prepared<'a> {
    pub(crate) deployment: Deployment<'a>,
    pub(crate) existing: Existing,
    pub(crate) history: History,
    pub(crate) forecast: Forecast,
    /// The services of all stacks that the caller can see.
    pub(crate) all_services: Vec<Service>,
    pub(crate) architectures: Architectures,
    pub(crate) notes: Notes,
    /// The existing volumes that support snapshots.
    pub(crate) snapshot_volumes: Vec<String>,
    pub(crate) has_protected_data: bool,
    /// `None` without the project's files, or with older nodes.
    pub(crate) provenance: Option<Provenance>,
}

pub(crate) async fn run<'a>(
    session: &'a Session,
    options: &Options,
    mut loaded: Loaded,
    survey: Result<Survey>,
    supports_variables: Result<bool>,
    stack: Stack<'a>,
) -> Result<Prepared<'a>> {
    let api = &session.api;
    let read = async {
        let survey = survey?;
        let (history, sees_cluster) = (survey.history.clone(), survey.sees_cluster);
        Ok((
            read_facts(api, &loaded, survey, supports_variables?).await?,
            history,
            sees_cluster,
        ))
    };
    let read: Result<_> = Box::pin(read).await;

    // Errors in the files are reported first, even if there is no cluster.
    let assumed = Facts::assumed();
    let translated = translate(
        &mut loaded,
        read.as_ref().map_or(&assumed, |(facts, ..)| facts),
        options,
    );
    if translated.is_ok() || loaded.report.check().is_ok() {
        compose::print_warnings(&loaded);
    }
    let Translation {
        desired,
        selected,
        mut builds,
        uploads,
        notes,
    } = translated?;
    let (
        Facts {
            mut existing,
            mut architectures,
            cluster,
            ..
        },
        mut history,
        sees_cluster,
    ) = read?;

    // The cluster's objections come before the builds, which may take minutes.
    let mut deployment = Deployment {
        api,
        stack,
        desired,
    };
    let requests = dry_run::requests(
        &deployment.desired,
        &existing,
        &deployment.stack,
        options.prunes,
    );
    let (support, answers, outside, uploads) = tokio::join!(
        check_support(api, &deployment.stack, &deployment.desired),
        dry_run::send(api, requests),
        deployment.read_outside(),
        uploads.look_up(api, &deployment.stack),
    );
    support?;
    let (answers, outside) = (answers?, outside?);
    answers.problems().for_each(unattended::record_problem);
    let (replaced, protection) = answers.report(&mut loaded, &deployment.stack);
    loaded.report.check()?;
    outside.add_data(&mut existing);
    existing.replaced = replaced;

    let submitter = submitter(session, options);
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
    let forecast =
        groups::plan(&mut deployment, &existing, &mut loaded, cluster, forecaster).await?;
    subset::restrict(&mut deployment.desired, &existing, &selected);
    deployment.check(&existing, &outside)?;

    let mut provenance = Provenance::default();
    for upload in uploads? {
        upload
            .send(
                api,
                &deployment.stack,
                &mut deployment.desired,
                &mut provenance,
            )
            .await?;
    }
    let built = builds::build(
        session,
        builds,
        &deployment.stack,
        &mut deployment.desired,
        &mut provenance,
    )
    .await?;
    // The stack may have changed during a build, unless its result came from the cache.
    if !built.iter().all(|image| is_deployed(image, &existing)) {
        let (own, outside, newer) = tokio::join!(
            read_existing(api, &deployment.stack),
            deployment.read_outside(),
            History::read(api, &deployment.stack),
        );
        existing.refresh(own?);
        outside?.add_data(&mut existing);
        history = newer?;
    }
    pull_policy::apply(
        session,
        &loaded,
        &mut deployment,
        options.with_registry_auth,
    )
    .await?;
    let read_only = updates::keep_read_only(&mut deployment.desired, &existing);
    loaded.report.plan_notes.extend(read_only);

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
        deployment,
        existing,
        history,
        architectures,
        forecast,
        all_services: outside.services,
        notes,
        snapshot_volumes: protection.snapshot_volumes,
        has_protected_data: protection.has_protected_data,
        provenance: cluster.supports_changes.then_some(provenance),
    })
}

async fn read_facts(
    api: &Client,
    loaded: &Loaded,
    survey: Survey,
    supports_variables: bool,
) -> Result<Facts> {
    let stack = Stack(&loaded.name);
    let (isolation, paths, equal) = tokio::try_join!(
        facts::Facts::read(api, loaded, &survey),
        uploads::read_earlier(api, loaded, &survey),
        variables::compare(api, loaded, &stack),
    )?;

    Ok(Facts {
        cluster: survey.manager.cluster(),
        architectures: Architectures::of(&survey),
        existing: survey.existing,
        storage: survey.history.storage,
        fork: survey.history.fork,
        isolation,
        paths: Some(paths),
        equal_variables: supports_variables.then_some(equal),
    })
}

fn is_deployed(image: &str, existing: &Existing) -> bool {
    let mut services = existing.services.iter();
    services.any(|service| service.spec.image() == image)
}

/// Fails if the cluster would store the labels without acting on them.
pub(crate) async fn check_support(api: &Client, stack: &Stack<'_>, desired: &Desired) -> Result {
    let mut services = desired.services.iter();
    if !services.any(|service| options::has_response_options(&service.spec.labels)) {
        return Ok(());
    }

    match api.stack_responses(stack.0).await {
        Ok(_) => Ok(()),
        Err(error) if error.status() == Some(404) => Err(CliError::message(format!(
            "the cluster does not support {PAGES} and {ROLLBACK}: upgrade its nodes to the release of this client"
        ))),
        Err(error) => {
            Err(CliError::from(error).wrap(format!("cannot use {PAGES} or {ROLLBACK}: "), ""))
        }
    }
}
