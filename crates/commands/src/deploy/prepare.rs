//! Turns a loaded project into the objects to deploy: adapts it to the cluster, checks it, and
//! builds its images.

use std::mem::take;

use super::{
    DeployArgs, adapt, addresses, defaults, file_modes, groups, history::History, images,
    isolation, labels, notes::Notes, one_shot, paths, platforms::Architectures, pull_policy,
    route_keys, submitter, survey::Survey, upgraded, variables,
};
use crate::{
    error::{CliError, Result},
    session::Session,
    stack::{
        compose::Loaded,
        convert::Stack,
        deploy::{Deployment, read_existing},
        desired::Desired,
        dry_run, migrated,
        plan::Existing,
        route_order,
    },
};

/// The inputs of a plan.
pub(super) struct Prepared<'a> {
    pub(super) deployment: Deployment<'a>,
    pub(super) existing: Existing,
    /// `None` if it could not be read.
    pub(super) history: Option<History>,
    pub(super) architectures: Architectures,
    pub(super) notes: Notes,
    /// The existing volumes that support snapshots.
    pub(super) snapshot_volumes: Vec<String>,
}

pub(super) async fn run<'a>(
    session: &'a Session,
    args: &DeployArgs,
    mut loaded: Loaded,
    survey: Result<Survey>,
    supports_variables: Result<bool>,
    stack: Stack<'a>,
) -> Result<Prepared<'a>> {
    let api = &session.api;
    // Errors in the files are reported first, even if there is no cluster.
    let reached = survey.as_ref().ok();
    let assumed = defaults::Cluster {
        supports_projects: true,
        ..defaults::Cluster::default()
    };
    let cluster = reached.map_or(assumed, |survey| survey.manager.cluster());

    labels::apply(&mut loaded, cluster);
    route_keys::apply(&mut loaded, cluster);
    pull_policy::check(&mut loaded);
    adapt::services(&mut loaded);
    let facts = match reached {
        Some(survey) => isolation::Facts::read(api, &loaded, survey).await?,
        None => isolation::Facts::assumed(),
    };
    isolation::apply(&mut loaded, &facts);
    let mut architectures = reached.map(Architectures::of).unwrap_or_default();
    architectures.constrain(&mut loaded);
    let uploads = paths::apply(api, &mut loaded, &stack, reached).await?;
    let options = images::Options {
        no_cache: args.no_cache,
        pull: args.pull,
        quiet: args.quiet,
    };
    let mut builds = images::requests(&mut loaded, options);
    super::undeployed::limit_builds(&mut builds, &loaded, &args.sources);
    images::drop_build_secrets(&mut loaded);

    // The notes so far follow from the files, so every deployment has the same ones.
    if cluster.supports_projects {
        loaded.report.standing_notes = take(&mut loaded.report.plan_notes);
    }

    let desired = match (supports_variables, reached) {
        (Ok(true), _) => {
            let deployed = reached.map_or(&[][..], |survey| &survey.existing.services);
            Box::pin(variables::desired(api, &mut loaded, &stack, deployed)).await?
        }
        (Err(error), Some(_)) => return Err(error),
        _ => Desired::of(&mut loaded, &stack)?,
    };
    crate::stack::compose::print_warnings(&loaded);
    if desired.services.is_empty() {
        return Err(CliError::message(
            "the project has no services to deploy: add one under services, or enable its profile with --profile",
        ));
    }
    let Survey {
        mut existing,
        mut history,
        sees_cluster,
        ..
    } = survey?;

    // The cluster's objections come before the builds, which may take minutes.
    let mut deployment = Deployment {
        api,
        stack,
        desired,
    };
    deployment.desired.lifetime = args.expires.unwrap_or_default();
    migrated::keep_volumes(&mut deployment.desired, &existing);
    labels::protect_routes(&mut loaded, &deployment.stack, &existing, cluster);
    route_order::apply(&mut deployment.desired.services, &existing.services);
    let service_notes = file_modes::apply(
        &loaded,
        &deployment.stack,
        &mut deployment.desired,
        &existing,
    );
    upgraded::keep_commands(
        &mut deployment.desired,
        &existing,
        &deployment.stack,
        &loaded.report,
    );
    let restarts = one_shot::apply(&mut deployment.desired, &existing, cluster);
    loaded.report.plan_notes.extend(restarts);
    let defaults = defaults::apply(&mut deployment.desired, &existing, cluster);
    let warnings = addresses::apply(
        &mut loaded,
        &deployment.stack,
        &mut deployment.desired,
        &existing,
        cluster,
    );
    warnings.iter().for_each(crate::output::note);
    let requests = dry_run::requests(
        &deployment.desired,
        &existing,
        &deployment.stack,
        args.prune,
    );
    let (support, answers, outside, uploads) = tokio::join!(
        route_keys::check_support(api, &deployment.stack, &deployment.desired),
        dry_run::send(api, requests),
        deployment.read_outside(),
        uploads.look_up(api, &deployment.stack),
    );
    support?;
    let (answers, outside) = (answers?, outside?);
    let (replaced, protection) = answers.report(&mut loaded, &deployment.stack);
    loaded.report.check()?;
    outside.add_data(&mut existing);
    existing.replaced = replaced;

    let submitter = submitter(session, args);
    architectures
        .choose(
            submitter,
            &mut deployment,
            &existing,
            &mut builds,
            args.prune,
        )
        .await?;
    let forecaster = groups::Forecaster {
        answers: &answers,
        prunes: args.prune,
    };
    groups::plan(&mut deployment, &existing, &mut loaded, cluster, forecaster).await?;
    deployment.check(&existing, &outside)?;

    for upload in uploads? {
        upload
            .send(api, &deployment.stack, &mut deployment.desired)
            .await?;
    }
    let built = images::build(session, builds, &deployment.stack, &mut deployment.desired).await?;
    // The stack may have changed during a build, unless its result came from the cache.
    if !built.iter().all(|image| is_deployed(image, &existing)) {
        let (own, outside, newer) = tokio::join!(
            read_existing(api, &deployment.stack),
            deployment.read_outside(),
            History::read(api, &deployment.stack),
        );
        existing.refresh(own?);
        outside?.add_data(&mut existing);
        history = newer.ok();
    }
    pull_policy::apply(session, &loaded, &mut deployment, args.with_registry_auth).await?;
    let read_only = paths::keep_read_only(&mut deployment.desired, &existing);
    loaded.report.plan_notes.extend(read_only);

    let specs = deployment.desired.services.iter().map(|new| &new.spec);
    let notes = Notes {
        changing: take(&mut loaded.report.plan_notes),
        standing: take(&mut loaded.report.standing_notes),
        by_service: service_notes,
        protection: protection.notes,
        defaults,
        images: specs
            .map(|spec| (spec.name.clone(), spec.image().to_owned()))
            .collect(),
        cluster,
        sees_cluster,
    };
    Ok(Prepared {
        deployment,
        existing,
        history,
        architectures,
        notes,
        snapshot_volumes: protection.snapshot_volumes,
    })
}

fn is_deployed(image: &str, existing: &Existing) -> bool {
    let mut services = existing.services.iter();
    services.any(|service| service.spec.image() == image)
}
