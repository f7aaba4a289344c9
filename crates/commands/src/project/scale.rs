//! `shoal project scale`: sets numbers of replicas until the next deployment.

use clap::Args;
use futures_util::future::join_all;
use shoal_api_types::{
    client::Filters,
    wire::{NodeState, Service, Task, TaskState},
};

use super::{
    Project,
    restart::{last_deployment, wait},
};
use crate::{
    engine::{
        error::failed,
        model::spec,
        run::{retry::retry, wait::Wait},
    },
    error::{CliError, Result},
    opts::BadValue,
    output::{self, Terminal},
    service::WaitFlags,
};

#[derive(Debug, Args)]
pub(super) struct ScaleArgs {
    #[command(flatten)]
    wait: WaitFlags,
    /// Accepted for Compose's users. Dependencies are never started
    #[arg(long = "no-deps", hide = true)]
    _no_deps: bool,
    #[arg(required = true, value_name = "SERVICE=REPLICAS", value_parser = parse)]
    scales: Vec<(String, u64)>,
}

fn parse(text: &str) -> Result<(String, u64), BadValue> {
    text.split_once('=')
        .and_then(|(name, count)| Some((name.to_owned(), count.parse().ok()?)))
        .ok_or_else(|| BadValue::new("write a service and a number, as in web=3"))
}

pub(super) async fn run(project: &Project<'_>, args: &ScaleArgs) -> Result {
    let (services, idle) = tokio::join!(project.services(), last_deployment(project));
    let services = idle.and(services)?;

    let mut names = Vec::new();
    for (short, count) in &args.scales {
        let service = project.find(&services, short)?;
        let name = service.spec.name.as_str();
        let repeated = names.contains(&name).then_some("it is named twice");
        if let Some(why) = obstacle(service, *count).or(repeated) {
            return Err(CliError::message(format!("cannot scale {short}: {why}")));
        }
        names.push(name);
    }

    let updates = names
        .iter()
        .zip(&args.scales)
        .map(|(name, (_, count))| scale(project, name, *count));
    CliError::all(
        join_all(updates)
            .await
            .into_iter()
            .filter_map(Result::err)
            .collect(),
    )?;
    output::note(
        "The next deployment returns to the Compose file's number of replicas. To keep this one, set deploy.replicas.",
    );
    if args.wait.detach {
        return Ok(());
    }

    Box::pin(wait(project, &names, args.wait)).await?;
    Box::pin(wait_for_surplus(project, &services, &args.scales)).await
}

/// Waits until the removed replicas have stopped, because the user may now work on their data.
async fn wait_for_surplus(
    project: &Project<'_>,
    services: &[Service],
    scales: &[(String, u64)],
) -> Result {
    let api = &project.session.api;
    let mut counts = Vec::new();
    for (short, count) in scales {
        counts.push((&project.find(services, short)?.id, *count));
    }

    Wait::unlimited(&Terminal)
        .until(async |_| {
            let (tasks, nodes) = retry(&Terminal, async |_| {
                Ok(tokio::try_join!(
                    api.tasks(&project.stack().filters()).into_future(),
                    api.nodes(&Filters::default()).into_future(),
                )?)
            })
            .await?;
            let is_stopping = |task: &Task| {
                let is_removed = |count: u64| count == 0 || task.desired_state == TaskState::Remove;
                matches!(task.status.state, TaskState::Starting | TaskState::Running)
                    && counts
                        .iter()
                        .any(|&(id, count)| *id == task.service_id && is_removed(count))
                    && nodes
                        .iter()
                        .any(|node| node.id == task.node_id && node.status.state != NodeState::Down)
            };
            if !tasks.iter().any(is_stopping) {
                return Ok(Some(()));
            }
            Ok(None)
        })
        .await
}

fn obstacle(service: &Service, count: u64) -> Option<&'static str> {
    let mode = &service.spec.mode;
    if mode.is_job() {
        Some("it is a job, and would run again")
    } else if mode.global.is_some() {
        Some("it is global, so it has one task on each node")
    } else if service.autoscale.is_some() && count > 0 && mode.replicas() != Some(0) {
        Some("autoscaling sets its replicas. Change its label shoal.autoscale, and deploy")
    } else {
        None
    }
}

async fn scale(project: &Project<'_>, name: &str, count: u64) -> Result {
    let (api, short) = (&project.session.api, project.short_name(name));
    let mut service = api.edit_service(name).await?;
    let before = service.spec.mode.replicas().unwrap_or(1);
    service
        .spec
        .mode
        .replicated
        .get_or_insert_default()
        .replicas = Some(count);
    let update = api
        .update_service(&service)
        .query("registryAuthFrom", "spec");
    output::warnings(
        update
            .await
            .map_err(failed("scale", "service", name))?
            .warnings,
    );

    let mut mounts = spec::mounts(&service.spec).iter();
    let shared = mounts.find(|m| {
        m.kind == "volume" && spec::holds_data(m) && !m.read_only && !m.source.contains("{{")
    });
    if let Some(mount) = shared.filter(|_| before == 1 && count > 1) {
        output::note(format!(
            "WARNING: all replicas of {short} write to {}, which most databases do not support",
            mount.source
        ));
    }
    output::line(format!("Scaling {short} from {before} to {count}"))
}
