//! Looks up the facts that only some plans need.

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::{
    client::{Client, Filters},
    wire::ServiceChecks,
};

use super::{
    context::Context,
    retry::{concurrently, retry},
};
use crate::{
    error::Result,
    model::{hazard::Hazard, history::History, stack::Stack, survey::Survey},
    plan::hazards::{Findings, Lookup, assess, discarded, view::View},
    text::printable::one_line,
};

/// A node reports the first file of a volume within about a second.
const REPORT_DELAY: Duration = Duration::from_secs(3);
const NODE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the hazards of `view`.
pub async fn of(api: &Context, stack: &Stack<'_>, view: View<'_>) -> Result<Vec<Hazard>> {
    let mut findings = Findings::default();
    loop {
        match assess(view.clone(), &findings) {
            Ok(hazards) => return Ok(hazards),
            Err(lookup) => Box::pin(answer(api, stack, lookup, &mut findings, false)).await?,
        }
    }
}

/// Returns the hazards of stopping all tasks of a project.
pub async fn of_stop(api: &Context, survey: &Survey) -> Result<Vec<Hazard>> {
    let usage = usage(api, &survey.name).await?;
    let services = survey.existing.services.iter();
    Ok(services
        .flat_map(|own| discarded::of(&own.spec, &usage))
        .collect())
}

pub async fn answer(
    api: &Context,
    stack: &Stack<'_>,
    lookup: Lookup,
    findings: &mut Findings,
    with_registry_auth: bool,
) -> Result {
    match lookup {
        Lookup::DeclaredVolumes(services) => {
            let lookups = services.into_iter().map(async |(prefix, name)| {
                let declared =
                    tokio::time::timeout(NODE_TIMEOUT, declared_volumes(api, &name)).await;
                Some((prefix, declared.ok()??))
            });
            findings.declared = Some(concurrently(lookups).await.into_iter().flatten().collect());
        }
        Lookup::Images(specs) => {
            // Without a configuration, the tags decide, and the checks after the rollout still apply.
            let lookups = specs.iter().map(async |spec| {
                let auth = api.credentials(spec, with_registry_auth)?;
                match api
                    .image_traits(spec.image(), auth.as_deref())
                    .await
                    .map_err(crate::error::Error::from)
                {
                    Err(error)
                        if api.caller.job().is_some()
                            && (crate::error::is_transient(&error)
                                || error.code()
                                    == Some(shoal_api_types::wire::ErrorCode::RateLimited)) =>
                    {
                        Err(error)
                    }
                    Err(error) if !error.is_not_found() => {
                        let text = format!(
                            "Not checked: the version and volumes of the image {}, because {error}",
                            spec.image()
                        );
                        api.note(one_line(&text));
                        Ok(None)
                    }
                    traits => Ok(traits.ok().map(|traits| (spec.image().to_owned(), traits))),
                }
            });
            findings.images = Some(
                concurrently(lookups)
                    .await
                    .into_iter()
                    .filter_map(Result::transpose)
                    .collect::<Result<_>>()?,
            );
        }
        Lookup::Usage => findings.usage = Some(usage(api, stack.0).await?),
        Lookup::RecentVolumes => {
            tokio::time::sleep(REPORT_DELAY).await;
            findings.recent = Some(History::read(api, stack).await?.storage);
        }
    }
    Ok(())
}

/// Returns what the stack's services are seen to use. A failed request is an error, because it
/// could hide a hazard.
pub async fn usage(api: &Context, stack: &str) -> Result<Vec<ServiceChecks>> {
    retry(api, async |_| {
        Ok(api.check_stack(stack, &Default::default()).await?.services)
    })
    .await
}

/// Asks the node of the service's newest container, because the manager may lack the image.
async fn declared_volumes(api: &Client, service: &str) -> Option<BTreeSet<String>> {
    let tasks = api
        .tasks(&Filters::default().with("service", service))
        .await
        .ok()?;
    let containers = tasks.iter().filter_map(|task| {
        Some((
            task.created_at,
            &task.status.container_status.as_ref()?.container_id,
        ))
    });
    let (_, id) = containers.filter(|(_, id)| !id.is_empty()).max()?;

    let volumes = api
        .container(id)
        .await
        .ok()?
        .config
        .volumes
        .unwrap_or_default();
    Some(
        volumes
            .keys()
            .map(|path| path.trim_end_matches('/').to_owned())
            .collect(),
    )
}
