//! `shoal recover`: creates a swarm on empty or surviving servers, and fills it from a backup.
//!
//! The leader derives each step from its state, so a repeated run continues an interrupted one.

mod attempt;
mod wait;

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use futures_util::FutureExt as _;
use jiff::Timestamp;
use shoal_api_types::{
    client::{Client, Filters},
    wire::{Map, RecoveryPlan, RecoveryRequest, Time},
};
use shoal_project::{
    run::urls,
    text::{human, printable::one_line},
};
use shoal_types::object::RecoveryFile;

pub(crate) use self::attempt::Attempt;
use crate::{
    error::{CliError, Result},
    input_files,
    node::add::{self, ServerArgs},
    opts::Confirmation,
    output,
    session::{Session, retried},
    time::{Clock, TimeError, TypedTime},
};

#[derive(Debug, clap::Args)]
pub(crate) struct RecoverArgs {
    /// Ignore backups after this time (e.g. "2026-01-02T13:23" or "2h")
    #[arg(long, value_name = "string", value_parser = parse_time)]
    at: Option<TypedTime>,
    /// ID of the cluster to recover, if several have used the target (default: the last successor)
    #[arg(long, value_name = "string", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    cluster: Option<String>,
    /// Test the recovery without backups, alerts, schedules, certificate orders or outbound traffic
    #[arg(long)]
    drill: bool,
    /// Save the new cluster as this context (default: the first server's name)
    #[arg(long, value_name = "string")]
    name: Option<String>,
    /// Successor of a lost node, by host name or address (format: "<old>=<new>")
    #[arg(long, value_name = "list", value_parser = parse_node)]
    node: Vec<(String, String)>,
    /// Seconds to wait for the services after the volumes are restored
    #[arg(long, value_name = "int", default_value_t = 300)]
    timeout: u32,
    #[command(flatten)]
    confirmation: Confirmation,
    #[arg(value_name = "RECOVERY_FILE")]
    file: PathBuf,
    #[command(flatten)]
    servers: ServerArgs,
}

/// Ages count from a whole second, so that the printed time selects the same backups.
fn parse_time(text: &str) -> Result<TypedTime, TimeError> {
    let mut clock = Clock::system();
    clock.now = Timestamp::from_second(clock.now.as_second()).unwrap_or(clock.now);

    let time = clock.parse(text)?;
    time.to_wire()?;
    Ok(time)
}

fn parse_node(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=')
        .filter(|(old, new)| !old.is_empty() && !new.is_empty())
        .map(|(old, new)| (old.to_owned(), new.to_owned()))
        .ok_or("expected OLD=NEW, such as db1=db2")
}

pub(crate) async fn run(session: &Session, args: &RecoverArgs) -> Result {
    let text = input_files::read_file(&args.file)?;
    let file = RecoveryFile::parse(text.as_bytes())
        .map_err(|error| CliError::message(format!("{}: {error}", args.file.display())))?;

    if let Some(time) = &args.at {
        output::note(format!(
            "--at is {time}. To continue this recovery later, pass --at {}",
            time.at.timestamp()
        ));
    }

    let nodes: Map = args.node.iter().cloned().collect();
    if let Some((old, _)) = args.node.iter().find(|(old, new)| nodes[old] != *new) {
        return Err(CliError::message(format!(
            "invalid --node: {old} has two successors. Name it once"
        )));
    }

    let options = RecoveryRequest {
        at: args.at.as_ref().and_then(|time| time.to_wire().ok()),
        cluster_id: args.cluster.clone().unwrap_or_default(),
        nodes,
        drill: args.drill,
        ..RecoveryRequest::default()
    };
    let attempt = &Attempt {
        file: file.into(),
        options,
        confirmation: args.confirmation,
    };
    let then = |api| recover(api, args, attempt).boxed_local();
    add::for_recovery(session, &args.servers, args.name.as_deref(), attempt, &then).await
}

async fn recover(api: Client, args: &RecoverArgs, attempt: &Attempt) -> Result {
    let request = &attempt.request();
    if !args.confirmation.yes {
        output::note("Reading the backups");
        print_plan(&api.recover(request, true).await?, args.drill)?;
        args.confirmation
            .ask("Apply this plan?", "The plan was not applied")?;
    }

    output::note("Loading the images, secrets and services");
    let unfinished =
        |error: CliError| error.wrap("", "\nRun the command again to continue the recovery.");
    let plan = retried(|| api.recover(request, false))
        .await
        .map_err(unfinished)?;
    // Each plan opens every repository, so none is computed only to be shown.
    if args.confirmation.yes {
        print_plan(&plan, args.drill)?;
    }
    let timeout = Duration::from_secs(args.timeout.into());
    let mut problems = wait::until_settled(&api, &plan, args.drill, timeout)
        .await
        .map_err(unfinished)?;
    if !args.drill {
        problems.extend_from_slice(&plan.missing_protections);
    }

    report_routes(&api, args.drill).await?;
    if !problems.is_empty() {
        let lines: Vec<_> = problems.iter().map(|problem| one_line(problem)).collect();
        return Err(CliError::message(format!(
            "The recovery is incomplete:\n  {}\nFix these problems, and run the command again.",
            lines.join("\n  ")
        )));
    }
    output::line(if args.drill {
        "The drill succeeded. Its servers hold your secrets and data, so delete them when you are done."
    } else {
        "The swarm is recovered, and continues its backups to the same target."
    })
}

fn print_plan(plan: &RecoveryPlan, is_drill: bool) -> Result {
    output::line(if is_drill {
        "\nPlan for a drill:"
    } else {
        "\nPlan:"
    })?;
    for line in describe(plan, Timestamp::now()) {
        output::line(format!("  {}", one_line(&line)))?;
    }
    output::line("")
}

fn describe(plan: &RecoveryPlan, now: Timestamp) -> Vec<String> {
    let backup = |id: &str, time: Time| {
        let age = human::ago(time.to_jiff(), now).to_lowercase();
        format!("backup {id:.8} ({age})")
    };

    let mut lines = vec![format!(
        "Restore the services ({}), secrets, certificates and images from {}, written by Shoal {}",
        plan.services.len(),
        backup(&plan.backup_id, plan.backup_time),
        plan.release
    )];
    for (old, new) in &plan.nodes {
        lines.push(format!("Replace node {old} with {new}"));
    }
    for volume in &plan.volumes {
        let name = &volume.name;
        lines.push(match (volume.backup_time, volume.replica_time) {
            (_, Some(time)) => format!(
                "Keep volume {name} on {}, whose replica ({}) is newer than any backup",
                volume.node,
                human::ago(time.to_jiff(), now).to_lowercase()
            ),
            _ if volume.survived => format!(
                "Keep volume {name} on {}, whose copy is newer than any backup",
                volume.node
            ),
            (Some(time), _) => format!(
                "Restore volume {name} ({}) on {} from {}",
                human::binary_size(volume.size),
                volume.node,
                backup(&volume.backup_id, time)
            ),
            (None, _) => format!(
                "WARNING: volume {name} cannot be restored: {}",
                volume.error
            ),
        });
    }
    lines.extend(
        plan.warnings
            .iter()
            .chain(&plan.missing_protections)
            .map(|warning| format!("WARNING: {warning}")),
    );
    lines
}

/// The URLs are not requested, because their names still lead to the old servers.
async fn report_routes(api: &Client, is_drill: bool) -> Result {
    let routes = api.routes(&Filters::default()).await?;
    for route in &routes {
        output::line(format!("{}  {}", route.url, urls::summary(route)))?;
    }

    let nodes = api.router().await?.nodes;
    let addresses: Vec<&str> = nodes.iter().map(|node| node.addr.as_str()).collect();
    let (Some(route), Some(address)) = (routes.first(), addresses.first()) else {
        return Ok(());
    };
    if is_drill {
        let target = human::host_port(address, "");
        return output::line(format!(
            "Do not change your DNS records. To try the application: curl --connect-to ::{target} {}",
            route.url
        ));
    }

    let hosts: BTreeSet<&str> = routes.iter().map(|route| route.host.as_str()).collect();
    for host in hosts.into_iter().filter(|host| *host != "*") {
        output::line(format!(
            "DNS: point {host} to {}, or to the public addresses of those servers",
            addresses.join(", ")
        ))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_ages_select_a_backup() {
        let time = parse_time("2026-01-02T13:23:00+01:00").unwrap();
        assert_eq!(time.to_wire().unwrap().to_string(), "2026-01-02T12:23:00Z");
        assert!(parse_time("2h").is_ok());
        for text in ["", "30", "0001-01-01T00:00:00Z"] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }
}
