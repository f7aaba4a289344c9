//! `shoal project check`: shows what each service is seen to do, and what it no longer does.

use clap::Args;
use shoal_api_types::wire::{Checks, ChecksRequest, ServiceChecks};
use shoal_project::{
    model::hazard::Hazard,
    plan::{evidence, hazards::discarded, safety},
    text::printable::one_line,
};
use shoal_types::behavior::Status;

use super::Project;
use crate::{
    error::{CliError, Result, exit_with},
    opts::hazards::hazard_id,
    output,
    session::retried,
};

#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// Stop expecting this fact, as the output names it
    #[arg(long, value_name = "list", value_parser = hazard_id)]
    accept: Vec<String>,
}

pub(super) async fn run(project: &Project<'_>, args: &CheckArgs) -> Result {
    let (api, name) = (&project.session.api, &project.name);
    project.services().await?;
    let send = async |request: ChecksRequest| retried(|| api.check_stack(name, &request)).await;

    let request = ChecksRequest {
        pages: true,
        ..ChecksRequest::default()
    };
    let mut checks = send(request.clone()).await?;
    let stored = api.deployments(name).await?;
    let is_lost = |id: &String| {
        checks
            .losses
            .iter()
            .chain(&stored.losses)
            .any(|loss| loss.id == *id)
            || unmounted(&checks).any(|hazard| hazard.id == *id)
    };
    if let Some(id) = args.accept.iter().find(|id| !is_lost(id)) {
        return Err(CliError::message(format!(
            "invalid --accept {}: {name} has not lost that. Copy it from the output of shoal project check",
            one_line(id)
        )));
    }

    // A running deployment may still be undone.
    let is_deploying = stored.activity.is_some_and(|own| own.name == "deploying");
    if !args.accept.is_empty() && (is_deploying || stored.records.is_empty()) {
        return Err(CliError::message(
            "the project's deployment has not finished: pass --accept to shoal deploy instead",
        ));
    }
    let has_news = !checks.losses.is_empty() || !stored.losses.is_empty();
    if !is_deploying {
        // The problem about a database outside volumes also starts and ends with what is stored.
        let learned = send(ChecksRequest {
            learn: true,
            confirm: has_news,
            pages: has_news,
            accept: args.accept.clone(),
            ..request
        })
        .await?;
        if has_news {
            checks = learned;
        }
    }

    if checks.services.is_empty() && checks.losses.is_empty() {
        return output::line(format!(
            "Nothing to check: {name} has no running service from shoal deploy"
        ));
    }
    for service in &checks.services {
        output::line(one_line(project.short_name(&service.name)))?;
        facts(service)
            .iter()
            .try_for_each(|fact| output::line(format!("  {}", one_line(fact))))?;
    }

    if !checks.losses.is_empty() {
        let is_pending = checks.losses.iter().all(|loss| loss.is_pending);
        let note = if is_pending {
            "\nA service has just started, so this may still change."
        } else {
            ""
        };
        return Err(CliError::message(format!(
            "\n{}{note}",
            evidence::remaining(name, &checks.losses, None)
        )));
    }

    let open = unmounted(&checks).filter(|hazard| !args.accept.contains(&hazard.id));
    let lines: Vec<_> = open.map(|hazard| safety::line(&hazard)).collect();
    if !lines.is_empty() {
        return Err(CliError::message(format!("\n{}", lines.join("\n"))));
    }

    // Such a page is no loss, because it has never been seen to work.
    let mut pages = checks.services.iter().flat_map(|own| &own.pages);
    // Projects often publish a port for a feature that they do not use.
    let is_down = pages
        .clone()
        .all(|(_, status)| Status(*status).is_failure());
    if let Some((url, status)) = pages
        .find(|(url, status)| (is_down || url.contains("://")) && Status(**status).is_failure())
        .filter(|_| args.accept.is_empty())
    {
        return Err(CliError::message(format!(
            "\n{} {}. See the services' output with: shoal project -p {name} logs --tail 50",
            one_line(url),
            Status(*status)
        )));
    }
    exit_with(checks.services.iter().any(|own| own.is_unreachable).into())
}

fn unmounted(checks: &Checks) -> impl Iterator<Item = Hazard> {
    checks.services.iter().flat_map(discarded::databases)
}

fn facts(service: &ServiceChecks) -> Vec<String> {
    let mut facts: Vec<_> = service
        .ports
        .iter()
        .map(|port| format!("listens on port {port}"))
        .collect();
    for (name, status) in &service.pages {
        let kind = if name.contains("://") {
            ""
        } else {
            "published "
        };
        facts.push(format!("{kind}{name} {}", Status(*status)));
    }
    for mount in &service.mounts {
        facts.extend(
            mount
                .open
                .iter()
                .map(|path| format!("has its data open in {path}")),
        );
        facts.extend(
            (mount.is_writable && mount.open.is_empty())
                .then(|| format!("can write to {}", mount.target)),
        );
    }

    if !service.unchecked.is_empty() {
        facts.push(format!("not checked, because {}", service.unchecked));
    } else if facts.is_empty() {
        facts.push("shows no port, page or data; it may not be running".to_owned());
    }
    facts
}
