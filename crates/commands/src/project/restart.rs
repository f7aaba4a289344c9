//! `shoal project restart`: replaces the tasks of one service after another.

use std::time::Duration;

use clap::Args;
use shoal_api_types::wire::{Service, ServiceSpec};

use super::{Project, ps::idle_reason};
use crate::{
    engine::{
        error::failed,
        model::{pre_start, spec::has_stopped},
        run::retry::retry,
        translate::one_shot::serves,
    },
    error::{CliError, Result},
    output::{self, Terminal},
    service::{Operation, WaitFlags, Watch},
};

/// A running deployment renews its lease within this time.
const RENEWAL_WAIT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(super) struct RestartArgs {
    #[command(flatten)]
    wait: WaitFlags,
    /// Accepted for Compose's users. Dependants are never restarted
    #[arg(long = "no-deps", hide = true)]
    _no_deps: bool,
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

pub(super) async fn run(project: &Project<'_>, args: &RestartArgs) -> Result {
    let (services, deployed) = tokio::join!(project.services(), last_deployment(project));
    let (services, deployed) = (services?, deployed?);

    let is_named = !args.services.is_empty();
    let mut chosen = Vec::new();
    for service in project.select(&services, &args.services)? {
        let short = project.short_name(&service.spec.name);
        match obstacle(service, is_named) {
            None => chosen.push(service.spec.name.as_str()),
            Some(why) if is_named => {
                return Err(CliError::message(format!(
                    "cannot restart {short}, which is {why}"
                )));
            }
            Some(why) => output::note(format!("Skipping {short}, which is {why}")),
        }
    }
    if chosen.is_empty() {
        return Err(CliError::message("the project has no service to restart"));
    }

    chosen.sort_by_key(|name| {
        let position = deployed.iter().position(|spec| spec.name == *name);
        position.unwrap_or(usize::MAX)
    });

    for (index, name) in chosen.iter().enumerate() {
        if let Err(error) = Box::pin(restart(project, name, args.wait)).await {
            let rest: Vec<_> = chosen[index + 1..]
                .iter()
                .map(|name| project.short_name(name))
                .collect();
            let rest = (!rest.is_empty()).then(|| format!("\nNot restarted: {}", rest.join(", ")));
            let next = "\nSee what is running with: shoal project ps";
            return Err(error.wrap("", rest.unwrap_or_default() + next));
        }
    }
    Ok(())
}

/// Returns the recorded services, dependencies first. Fails while a deployment runs, which another
/// update would cause to roll back.
pub(super) async fn last_deployment(project: &Project<'_>) -> Result<Vec<ServiceSpec>> {
    let read = || project.session.api.deployments(&project.name);
    // Docker and older releases store no deployments.
    let mut history = read().await.unwrap_or_default();

    // The lease of a killed client remains.
    if let Some(lease) = history.lease.filter(|lease| !lease.is_released) {
        tokio::time::sleep(RENEWAL_WAIT).await;
        let now = read().await?.lease;
        if now.is_some_and(|now| !now.is_released && now.version != lease.version) {
            return Err(CliError::message(format!(
                "{} is deploying {} now; try again when that deployment has ended",
                lease.holder, project.name
            )));
        }
    }
    Ok(history.records.pop().unwrap_or_default().services)
}

/// Returns why a service is not restarted. A possible migration runs again only if it is named.
fn obstacle(service: &Service, is_named: bool) -> Option<&'static str> {
    let spec = &service.spec;
    let policy = spec.task_template.restart_policy.as_ref();
    let may_end = has_stopped(service) || policy.is_some_and(|policy| policy.condition == "none");

    if spec.mode.is_job() {
        Some("a job")
    } else if service.asleep || service.replicas() == Some(0) {
        Some(idle_reason(service))
    } else if may_end && !serves(spec) && !is_named {
        Some("possibly a one-time command; name it to restart it")
    } else {
        None
    }
}

async fn restart(project: &Project<'_>, name: &str, flags: WaitFlags) -> Result {
    let api = &project.session.api;
    let mut service = api.edit_service(name).await?;
    pre_start::restart(&mut service.spec);

    output::line(format!("Restarting {}", project.short_name(name)))?;
    let update = api
        .update_service(&service)
        .query("registryAuthFrom", "spec")
        .flag("keepImage", true);
    output::warnings(
        update
            .await
            .map_err(failed("restart", "service", name))?
            .warnings,
    );
    wait(project, &[name], flags).await
}

/// Waits until the updated services `names` are ready.
pub(super) async fn wait(project: &Project<'_>, names: &[&str], flags: WaitFlags) -> Result {
    if flags.detach {
        return Ok(());
    }

    let mut watch = Watch::new(&project.session.api, project.stack().filters(), flags.quiet);
    for name in names {
        watch.add(name, Operation::Rollout);
    }
    for name in names {
        retry(&Terminal, async |_| watch.wait(name, None).await).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::json::typed;

    #[test]
    fn a_possible_migration_is_restarted_only_by_name() {
        for (condition, running, is_skipped) in [
            ("any", 0, false),
            ("on-failure", 1, false),
            ("on-failure", 0, true),
            ("none", 1, true),
        ] {
            let service = typed(json!({
                "Spec": {"TaskTemplate": {"RestartPolicy": {"Condition": condition}}},
                "ServiceStatus": {"RunningTasks": running, "DesiredTasks": 1},
            }));
            assert_eq!(
                obstacle(&service, false).is_some(),
                is_skipped,
                "{condition} {running}"
            );
            assert_eq!(obstacle(&service, true), None);
        }
    }
}
