//! Turns a loaded project into the objects to deploy: adapts it to the cluster, checks it, and
//! builds its images.

use std::collections::BTreeMap;

use shoal_api_types::{
    client::{Client, Endpoint},
    convert::options,
    wire::DeploymentCheck,
};

use super::{
    DeployArgs, adapt, addresses, anonymous, defaults, file_modes, groups, images, isolation,
    labels, one_shot, paths, platforms::Architectures, pull_policy, route_keys, submitter,
    upgraded, variables,
};
use crate::{
    error::{CliError, Result},
    session::Session,
    stack::{
        compose::Loaded,
        convert::Stack,
        deploy::Deployment,
        desired::Desired,
        dry_run, migrated,
        plan::{Existing, is_compose},
        route_order,
    },
};

/// The inputs of a plan.
pub(super) struct Prepared<'a> {
    pub(super) deployment: Deployment<'a>,
    pub(super) existing: Existing,
    pub(super) architectures: Architectures,
    /// Lines that follow the steps of a plan that changes something.
    pub(super) notes: Vec<String>,
    /// Lines that the plan of a routine release omits.
    pub(super) standing_notes: Vec<String>,
    /// Lines for a plan that creates or changes a service, by the name of that service.
    pub(super) service_notes: BTreeMap<String, Vec<String>>,
    pub(super) protection: dry_run::Protection,
}

pub(super) async fn run<'a>(
    session: &'a Session,
    args: &DeployArgs,
    mut loaded: Loaded,
    supports_variables: Result<bool>,
    stack: Stack<'a>,
) -> Result<Prepared<'a>> {
    let api = &session.api;
    // Errors in the files are reported first, even if there is no cluster.
    let reached = cluster(api).await;
    let cluster = reached
        .as_ref()
        .copied()
        .unwrap_or_else(|_| defaults::Cluster {
            supports_projects: true,
            ..defaults::Cluster::default()
        });

    labels::apply(&mut loaded, cluster);
    route_keys::apply(&mut loaded, cluster);
    pull_policy::check(&mut loaded);
    adapt::services(&mut loaded);
    let facts = match reached {
        Ok(_) => isolation::Facts::read(api, &loaded, cluster.supports_projects).await?,
        Err(_) => isolation::Facts::assumed(),
    };
    isolation::apply(&mut loaded, &facts);
    let mut architectures = match reached {
        Ok(_) => Architectures::read(api).await?,
        Err(_) => Architectures::default(),
    };
    architectures.constrain(&mut loaded);
    let uploads = paths::apply(api, &mut loaded, &stack, reached.as_ref().ok().copied()).await?;
    let options = images::Options {
        no_cache: args.no_cache,
        pull: args.pull,
        quiet: args.quiet,
    };
    let mut builds = images::requests(&mut loaded, options);
    images::drop_build_secrets(&mut loaded);

    // The notes so far follow from the files, so every deployment has the same ones.
    if cluster.supports_projects {
        loaded.report.standing_notes = std::mem::take(&mut loaded.report.plan_notes);
    }

    let desired = match supports_variables {
        Ok(true) => Box::pin(variables::desired(api, &mut loaded, &stack)).await?,
        Err(error) if reached.is_ok() => return Err(error),
        _ => Desired::of(&mut loaded, &stack)?,
    };
    loaded.warn();
    if desired.services.is_empty() {
        return Err(CliError::message(
            "the project has no services to deploy: add one under services, or enable its profile with --profile",
        ));
    }
    reached?;
    route_keys::check_support(api, &stack, &desired).await?;

    // The cluster's objections come before the builds, which may take minutes.
    let mut deployment = Deployment {
        api,
        stack,
        desired,
    };
    let mut existing = deployment.existing().await?;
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
    let (replaced, protection) =
        dry_run::check(api, &mut loaded, &deployment.stack, requests).await?;
    loaded.report.check()?;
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
    groups::plan(&mut deployment, &existing, &mut loaded, cluster, args.prune).await?;
    deployment.check(&existing).await?;

    uploads
        .send(api, &deployment.stack, &mut deployment.desired)
        .await?;
    if !builds.is_empty() {
        images::build(session, builds, &deployment.stack, &mut deployment.desired).await?;
        existing = deployment.existing().await?;
    }
    existing.replaced = replaced;
    pull_policy::apply(session, &loaded, &mut deployment, args.with_registry_auth).await?;

    let mut notes = std::mem::take(&mut loaded.report.plan_notes);
    let mut standing_notes = std::mem::take(&mut loaded.report.standing_notes);
    let volumes = anonymous::notes(api, &deployment.desired, &existing, cluster).await;
    if deployment
        .desired
        .services
        .iter()
        .all(|s| is_compose(&s.spec))
    {
        standing_notes.extend(volumes);
    } else {
        // Under Swarm's rules, each update may lose their data.
        notes.extend(volumes);
    }
    if args.prune {
        notes.extend(anonymous::removal_notes(api, &deployment.desired, &existing).await);
    }
    notes.extend(defaults::encryption_note(
        &deployment.desired,
        &existing,
        cluster,
    ));
    let mut new = deployment.desired.services.iter();
    if new.any(|new| existing.service(&new.spec.name).is_none()) && !defaults.is_empty() {
        notes.push("Defaults that differ from stack deploy:".to_owned());
        notes.extend(defaults.iter().map(|line| format!("  {line}")));
    }
    Ok(Prepared {
        deployment,
        existing,
        architectures,
        notes,
        standing_notes,
        service_notes,
        protection,
    })
}

/// Fails unless the daemon is a manager that supports this command.
pub(super) async fn cluster(api: &Client) -> Result<defaults::Cluster> {
    let (endpoint, create) = (api.endpoint(), "create one with shoal node add USER@HOST");
    let info = api.info().await.map_err(|error| {
        let next = format!("\nshoal deploy needs a cluster. If you have none, {create}");
        match CliError::from(error) {
            error if matches!(endpoint, Endpoint::Unix(_)) => error.wrap("", next),
            error => error,
        }
    })?;
    if !info.swarm.control_available {
        return Err(CliError::message(format!(
            "{endpoint} is not a manager of a cluster. Select a cluster with shoal context use NAME, {create}, or run shoal swarm init"
        )));
    }
    let verdict = match api.check_deployment(&DeploymentCheck::default()).await {
        Err(error) if matches!(error.status(), Some(404 | 405 | 501)) => {
            return Err(CliError::message(format!(
                "the leader of {endpoint} runs Docker or Shoal 0.2.0, which shoal deploy does not support: upgrade the nodes, or use shoal stack deploy"
            )));
        }
        verdict => verdict?,
    };
    let spec = info.swarm.cluster.unwrap_or_default().spec;
    let labels = spec.labels;
    Ok(defaults::Cluster {
        can_encrypt: verdict.can_encrypt,
        has_plain_traffic: info.swarm.nodes > 1
            && spec.encryption_config.encrypt_traffic != Some(true),
        supports_projects: verdict.supports_projects,
        reads_traefik_labels: verdict.traefik_labels,
        has_volume_policy: labels.is_some_and(|labels| labels.contains_key(options::VOLUMES)),
    })
}
