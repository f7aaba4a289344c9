//! `shoal migrate`: moves Compose projects and Swarm stacks from a Docker host into the cluster.
//!
//! One write to the journal on the Docker host commits a migration. Before it, the cluster's
//! services have no tasks, and any failure restarts Docker's. After it, no data is copied again.

mod checks;
mod compose;
mod copy;
mod definition;
mod exposure;
mod fit;
mod host;
mod images;
mod losses;
mod nodes;
mod phase;
mod plan;
mod protocol;
mod settings;
#[cfg(target_os = "linux")]
pub mod source;
mod storage;
mod swarm;
mod target;
#[cfg(test)]
mod tests;
mod trial;
mod undo;
mod variables;

use std::path::PathBuf;

use clap::Args;
use futures_util::{FutureExt as _, future::join_all};
use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_api_types::client::Filters;
use shoal_project::{
    model::hazard::Hazard,
    ops::adopt,
    plan::safety::Safety,
    run::lease::{Lease, with_leases},
    text::printable,
};
use shoal_types::object::project::Action;

use self::{
    host::Host,
    phase::{Phase, State},
    plan::{Plan, Project},
    protocol::{Entry, Request, Survey},
    target::Target,
};
use crate::{
    error::{CliError, Result},
    opts::{Consent, hazards::hazard_id},
    output,
    remote::address::SshAddress,
    session::Session,
};

/// The first argument of the helper on the Docker host. Users never run it.
pub const HELPER: &str = "migration-source";
/// By default, sshd allows ten sessions on a connection.
const PARALLEL: usize = 4;

#[derive(Debug, Args)]
pub(crate) struct MigrateArgs {
    /// Accept this hazard, as the plan names it
    #[arg(long, value_name = "list", value_parser = hazard_id, conflicts_with = "undo")]
    accept: Vec<String>,
    /// Linux program to run on the Docker host (default: the one that came with this client)
    #[arg(long, value_name = "file")]
    binary: Option<PathBuf>,
    /// Do not copy this volume, host path, Swarm node, or NODE:VOLUME
    #[arg(long, value_name = "list")]
    leave: Vec<String>,
    /// Node that receives the data, or OLD=NEW for one Swarm node (default: the manager that you are connected to, and further nodes for a Swarm)
    #[arg(long, value_name = "list")]
    node: Vec<String>,
    #[command(flatten)]
    consent: Consent,
    /// URL or directory of the release with that program (default: this client's release)
    #[arg(long, value_name = "string", conflicts_with = "binary")]
    release: Option<String>,
    /// Address of another Swarm node, as NODE=USER@HOST (default: its address in the Swarm, or its name)
    #[arg(long, value_name = "list", value_parser = nodes::parse_address)]
    ssh: Vec<(String, SshAddress)>,
    /// Remove the services from the cluster, and start them in Docker with their old data
    #[arg(long, requires = "projects", conflicts_with_all = ["leave", "node"])]
    undo: bool,
    /// Send your registry credentials to the nodes, so that they can pull private images
    #[arg(long)]
    with_registry_auth: bool,
    #[arg(value_name = "ssh://HOST")]
    source: String,
    #[arg(value_name = "PROJECT")]
    projects: Vec<String>,
}

pub(crate) async fn run(session: &Session, args: &MigrateArgs) -> Result {
    if args.source.contains("://") && !args.source.starts_with("ssh://") {
        return Err(CliError::message(
            "name the Docker host as ssh://[USER@]HOST[:PORT]",
        ));
    }
    let address = args
        .source
        .parse::<SshAddress>()
        .map_err(|error| CliError::message(error.to_string()))?;
    let mut target = Target::read(session, args).await?;
    let mut host = Host::connect(address, args).await?;
    // An earlier helper may have been killed, for example by a reboot.
    for name in decode::<Vec<String>>(host.ask(&Request::Restart(Vec::new())).await?)? {
        output::note(format!(
            "Restarted {name}, which an interrupted migration had stopped"
        ));
    }
    let mut survey: Survey = decode(host.ask(&Request::Survey(args.projects.clone())).await?)?;
    target.accept(&survey)?;

    let mut names = plan::select(&survey, &args.projects)?;
    let mut entries = survey.journal.clone();
    entries.retain(|entry| names.contains(&entry.project));
    if let Some(entry) = entries.iter().find(|entry| entry.cluster != target.cluster) {
        return Err(CliError::message(format!(
            "{} has moved to another cluster. Select that cluster, or name only the other projects",
            entry.project
        )));
    }
    if args.undo {
        return undo::run(&target, &host, args, &survey, &entries)
            .boxed_local()
            .await;
    }

    names.retain(|name| entries.iter().all(|entry| entry.project != *name));
    let mut interrupted = Plan::default();
    for entry in entries {
        let name = &entry.project;
        if phase::remaining(entry.state).is_empty() {
            let in_docker = survey
                .containers_of(name)
                .into_iter()
                .any(protocol::is_running);
            let in_cluster = !target.services(name).await?.is_empty();
            check_migrated(name, &args.source, in_docker, in_cluster)?;
            output::write(format!(
                "{name} has already been migrated\n{}",
                definition::advice(&entry)
            ))?;
        } else {
            interrupted.projects.push(Project {
                entry,
                ..Project::default()
            });
        }
    }

    if !interrupted.projects.is_empty() {
        let line = format!(
            "Start {} in the cluster, which already has the data",
            interrupted.names().join(", ")
        );
        show("resume the migration", &[line])?;
        if confirm(args)? {
            execute(&target, &host, args, interrupted, Some(State::Committed)).await?;
        }
    }
    if !names.is_empty() {
        nodes::survey_others(&mut host, &mut survey, &names, args)
            .boxed_local()
            .await?;
        target.choose_successors(&survey, &args.node)?;
        let plan = plan::make(&target, &survey, &names, &args.leave)
            .boxed_local()
            .await?;
        show(
            &format!("migrate from {} to {}", host.name(), session.api.endpoint()),
            &plan.lines(&target),
        )?;
        refuse(plan.problems.iter())?;
        accept(args, &plan.hazards)?;
        output::line(
            "Docker's containers stop for the last pass, and stay stopped. Their data is kept.",
        )?;
        if confirm(args)? {
            execute(&target, &host, args, plan, None).await?;
        }
    }
    if !args.consent.preview.plan {
        host.remove_helper().await;
    }
    Ok(())
}

/// Fails unless a project that was migrated earlier is only in the cluster.
fn check_migrated(name: &str, source: &str, in_docker: bool, in_cluster: bool) -> Result {
    let problem = match (in_docker, in_cluster) {
(false, true) => return Ok(()),
(true, true) => format!("also runs in Docker again, with its old data. Stop that copy on the Docker host: docker compose -p {name} stop"),
(true, false) => "now runs only in Docker. To continue in the cluster, stop Docker's copy and deploy it again.".to_owned(),
(false, false) => "is missing from the cluster. To continue there, deploy it again.".to_owned(),
};
    Err(CliError::message(format!(
        "{name} was migrated earlier, but {problem}\nTo return to Docker instead, WITHOUT the writes made in the cluster: shoal migrate --undo {source} {name}"
    )))
}

/// Performs the remaining phases under the leases of all projects.
async fn execute(
    target: &Target<'_>,
    host: &Host,
    args: &MigrateArgs,
    plan: Plan,
    state: Option<State>,
) -> Result {
    let (cx, names) = (&target.session.engine(), plan.names());

    let specs = names
        .iter()
        .map(|name| adopt::lease_spec(name, Action::Migrate, "shoal migrate"));
    let advice = "Run the command again to continue.";
    with_leases(cx, specs.collect(), advice, async |leases| {
        perform_all(target, host, leases, args, plan, state).await
    })
    .boxed_local()
    .await
}

/// `leases` has the order of the plan's projects.
async fn perform_all(
    target: &Target<'_>,
    host: &Host,
    leases: &[Lease],
    args: &MigrateArgs,
    mut plan: Plan,
    state: Option<State>,
) -> Result {
    let (names, old) = (plan.names().join(" "), host.name());
    let undo = format!(
        "To go back to Docker, without the writes made in the cluster:\n  shoal migrate --undo {} {names}",
        args.source
    );

    let mut transfers = Vec::new();
    for &phase in phase::remaining(state) {
        let Err(error) = perform(target, host, leases, &mut plan, &mut transfers, phase)
            .boxed_local()
            .await
        else {
            continue;
        };

        let outcome = if state.is_some() || matches!(phase, Phase::Start | Phase::Finish) {
            format!(
                "Docker's containers are not restarted, because the cluster may have accepted writes. Fix the error, and run the command again.\n{undo}"
            )
        } else if matches!(phase, Phase::Stage | Phase::LiveCopy) {
            format!("Nothing was stopped on {old}. Run the command again to continue.")
        } else {
            // No service has started in the cluster, so even a commit can be taken back.
            match host.ask(&Request::Restart(plan.names())).await {
                Ok(_) => format!(
                    "The containers on {old} were started again. Run the command again to continue."
                ),
                Err(error) => format!(
                    "{error}\nThe containers on {old} may still be stopped. Run the command again now."
                ),
            }
        };
        return Err(CliError::message(format!("{error}\n{outcome}")));
    }
    let advice: String = plan
        .projects
        .iter()
        .map(|project| definition::advice(&project.entry))
        .collect();
    output::line(format!(
        "\nMigrated {names}. Point your DNS records and clients to the cluster.\n{advice}{undo}"
    ))
}

async fn perform(
    target: &Target<'_>,
    host: &Host,
    leases: &[Lease],
    plan: &mut Plan,
    transfers: &mut Vec<copy::Transfer>,
    phase: Phase,
) -> Result {
    let names = plan.names();
    let list = names.join(", ");
    match phase {
        Phase::Stage => {
            output::note(format!("Preparing {list} in the cluster"));
            images::provide(target, host, &mut plan.projects)
                .boxed_local()
                .await?;
            target.label_nodes(&plan.node_labels).boxed_local().await?;
            trial::run(target, &mut plan.projects).boxed_local().await?;
            for (project, lease) in plan.projects.iter_mut().zip(leases) {
                target.stage(lease, host, project).boxed_local().await?;
            }
        }
        Phase::LiveCopy => {
            output::note("Copying the data while the containers run");
            let services = target
                .session
                .api
                .services(&Filters::default(), false)
                .await?;
            *transfers = copy::transfers(plan, &services)?;
            copy::live(target, host, transfers).await?;

            // The copy may have taken hours, in which another service can take a port.
            for project in &plan.projects {
                refuse(checks::objections(target, project, &services).await?.iter())?;
            }
            refuse(fit::problems(target, plan, &services).await?.iter())?;
        }
        Phase::Stop => {
            output::note(format!("Stopping {list} on {}", host.name()));
            let entries = plan.projects.iter().map(|project| project.entry.clone());
            for name in decode::<Vec<String>>(host.ask(&Request::Stop(entries.collect())).await?)? {
                output::note(format!(
                    "WARNING: {name} did not stop in time and was killed, so data in its memory is lost"
                ));
            }
        }
        Phase::FinalCopy => {
            output::note("Copying the last changes, and verifying all data");
            nodes::check_stopped(host, plan).await?;
            copy::pass(target, host, transfers, true).await?;
            for entry in decode::<Vec<Entry>>(host.ask(&Request::Fingerprint(names)).await?)? {
                if let Some(own) = plan
                    .projects
                    .iter_mut()
                    .find(|own| own.entry.project == entry.project)
                {
                    own.entry = entry;
                }
            }
            nodes::check_stopped(host, plan).await?;
        }
        Phase::Commit => {
            output::note("Committing the migration");
            host.ask(&Request::Commit(names)).await?;
        }
        Phase::Start => {
            output::note(format!("Starting {list} in the cluster"));
            let mut errors = Vec::new();
            for (projects, leases) in plan.projects.chunks(PARALLEL).zip(leases.chunks(PARALLEL)) {
                let started = join_all(
                    projects
                        .iter()
                        .zip(leases)
                        .map(|(project, lease)| target.start(lease, &project.entry)),
                )
                .await;
                errors.extend(started.into_iter().filter_map(Result::err));
            }
            CliError::all(errors)?;
        }
        Phase::Finish => {
            output::note("Waiting for the services");
            for lease in leases {
                adopt::finish(lease, None).boxed_local().await?;
            }
            host.ask(&Request::Finish(names)).await?;
        }
    }
    Ok(())
}

fn indented<'a>(lines: impl Iterator<Item = &'a String>) -> String {
    lines
        .flat_map(|line| ["\n  ".into(), printable::one_line(line)])
        .collect()
}

fn show(purpose: &str, lines: &[String]) -> Result {
    output::line(format!("\nPlan to {purpose}:{}\n", indented(lines.iter())))
}

fn refuse<'a>(problems: impl Iterator<Item = &'a String>) -> Result {
    match indented(problems).as_str() {
        "" => Ok(()),
        problems => Err(CliError::message(format!("Cannot migrate:{problems}"))),
    }
}

/// Fails unless the user accepts each hazard.
fn accept(args: &MigrateArgs, hazards: &[Hazard]) -> Result {
    if args.consent.preview.plan {
        return Ok(());
    }

    let mut safety = Safety {
        accept: args.accept.clone(),
    };
    crate::opts::hazards::settle(args.consent.confirmation, &mut safety, hazards).map(drop)
}

/// Returns whether to apply the plan. Fails if the user declines.
fn confirm(args: &MigrateArgs) -> Result<bool> {
    args.consent.applies("The plan was not applied")
}

/// The error omits the value, which may be a secret.
fn decode<T: DeserializeOwned>(value: Value) -> Result<T> {
    serde_json::from_value(value).map_err(|_| {
        CliError::message(format!(
            "failed to decode a {} from the Docker host",
            std::any::type_name::<T>()
        ))
    })
}
