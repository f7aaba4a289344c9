//! `shoal node reboot`: restarts servers one at a time over SSH.
//!
//! The command checks every server before it restarts the first one, and continues only when the
//! swarm works as well as it did at the start.

mod plan;
mod server;
#[cfg(test)]
mod tests;

use std::time::Duration;

use futures_util::FutureExt as _;
use shoal_api_types::{
    client::{Client, Filters},
    wire::{LocalNodeState, UnlockKey},
};
use shoal_project::{
    run::{expiry, wait::Wait},
    text::printable::one_line,
};
use tokio::time::{Instant, timeout};

use self::{
    plan::{LABEL, View},
    server::Server,
};
use crate::{
    error::{CliError, Result},
    opts::{BadValue, Consent, GoDuration},
    output::{self, Terminal},
    session::Session,
};

const POLL: Duration = Duration::from_secs(1);
/// Longer than `ssh` takes to notice that a server has dropped its connection.
const POLL_TIMEOUT: Duration = Duration::from_secs(45);
/// A task that crashes soon after its start must not count as recovered.
const STABLE_FOR: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
#[command(mut_arg("plan", |arg| arg.help("Check the servers and show the plan without rebooting")))]
pub(crate) struct RebootArgs {
    /// Reboot every node of the cluster
    #[arg(short, long)]
    all: bool,
    /// Reboot a manager even if the cluster has no quorum without it
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    consent: Consent,
    /// Time to wait for each server and its services
    #[arg(long, value_name = "duration", default_value = "10m", value_parser = parse_timeout)]
    timeout: Duration,
    #[arg(value_name = "NODE|USER@HOST")]
    nodes: Vec<String>,
}

pub(super) fn parse_timeout(text: &str) -> Result<Duration, BadValue> {
    let nanos = text.parse::<GoDuration>().ok();
    nanos
        .and_then(|nanos| u64::try_from(nanos.0).ok())
        .map(Duration::from_nanos)
        .filter(|time| (Duration::from_secs(10)..=Duration::from_hours(24)).contains(time))
        .ok_or_else(|| BadValue::new("expected a duration from 10s to 24h, such as 15m"))
}

pub(super) async fn run(session: &Session, args: &RebootArgs) -> Result {
    if args.nodes.is_empty() && !args.all {
        return Err(CliError::message("name the nodes to reboot, or pass --all"));
    }
    let api = &session.api;
    let view = read(api).await?;

    let servers = server::find(session, &view.nodes, &args.nodes, args.all);
    let mut servers = servers.boxed_local().await?;
    servers.sort_by_key(|server| plan::order(&server.node));
    for server in &servers {
        plan::check(&view, &server.node.id, args.force).map_err(CliError::message)?;
    }
    if !confirm(args, &view, &servers)? {
        return Ok(());
    }

    let before = read(api).await?;
    for server in &servers {
        // An interrupted run has left this label, and the server has booted since.
        let label = server.node.spec.labels.get(LABEL);
        if label.is_some_and(|boot| *boot != server.boot) {
            set_label(api, server, false).await?;
        }
    }

    for (index, server) in servers.iter().enumerate() {
        let result = reboot(api, args, &before, server).boxed_local().await;
        if let Err(error) = result {
            let rest: Vec<&str> = servers[index + 1..].iter().map(Server::name).collect();
            let advice = if rest.is_empty() {
                String::new()
            } else {
                format!("\nThese nodes were not rebooted: {}", rest.join(" "))
            };
            return Err(error.wrap(format!("{}: ", server.name()), advice));
        }
    }
    Ok(())
}

async fn read(api: &Client) -> Result<View> {
    let all = Filters::default();
    let running = Filters::default().with("desired-state", "running");
    let (nodes, mut services, tasks, volumes, problems) = tokio::try_join!(
        api.nodes(&all).into_future(),
        api.services(&all, true).into_future(),
        api.tasks(&running).into_future(),
        api.swarm_volumes(&all).into_future(),
        api.problems("").into_future(),
    )?;

    // A fork may be broken on purpose, so no reboot waits for it.
    for fork in expiry::forks(api).await {
        services.retain(|own| {
            shoal_types::spec::stack_of(&own.spec.labels) != Some(fork.name.as_str())
        });
    }
    Ok(View {
        nodes,
        services,
        tasks,
        volumes,
        problems,
    })
}

/// Shows the plan, and returns whether to apply it. Fails if the user declines.
fn confirm(args: &RebootArgs, view: &View, servers: &[Server]) -> Result<bool> {
    output::line("Plan:")?;
    for server in servers {
        output::line(format!("  reboot {} ({})", server.name(), server.address()))?;
        for effect in plan::effects(view, &server.node.id) {
            output::line(format!("      {}", one_line(&effect)))?;
        }
    }
    output::line("")?;

    args.consent.applies("Nothing was rebooted")
}

async fn reboot(api: &Client, args: &RebootArgs, before: &View, server: &Server) -> Result {
    // The key cannot be read while the only manager is locked.
    let key = api.unlock_key().await?;
    // A server may have restarted for another reason since the plan.
    let boot = server.read_boot().await?;

    // The label is written before the others are read, so that two commands cannot both proceed.
    set_label(api, server, true).await?;
    let start = async {
        let view = read(api).await?;
        plan::check_alone(&view, &server.node.id).map_err(CliError::message)?;
        plan::check(&view, &server.node.id, args.force).map_err(CliError::message)?;
        server.reboot().await
    };
    if let Err(error) = start.await {
        set_label(api, server, false).await?;
        return Err(error);
    }
    output::note(format!("{}: rebooting", server.name()));

    let started = Instant::now();
    let mut recovered_at = None;
    Wait::unlimited(&Terminal)
        .every(POLL)
        .until(async |_| {
            let check = check_recovered(api, before, server, &boot, &key).boxed_local();
            let result = timeout(POLL_TIMEOUT, check).await;
            match result.unwrap_or_else(|_| Err(CliError::message("a request timed out"))) {
                Ok(()) => recovered_at = recovered_at.or_else(|| Some(Instant::now())),
                Err(_) if started.elapsed() < args.timeout => recovered_at = None,
                Err(error) => {
                    let seconds = args.timeout.as_secs();
                    return Err(error.wrap(format!("failed to recover within {seconds} s: "), ""));
                }
            }
            Ok(recovered_at.filter(|at: &Instant| at.elapsed() >= STABLE_FOR))
        })
        .await?;

    set_label(api, server, false).await?;
    let seconds = started.elapsed().as_secs();
    output::line(format!("{}: ready after {seconds} s", server.name()))
}

/// Fails until the server has left the boot `old_boot`, and the swarm has recovered.
async fn check_recovered(
    api: &Client,
    before: &View,
    server: &Server,
    old_boot: &str,
    key: &UnlockKey,
) -> Result {
    if server.read_boot().await? == old_boot {
        return Err(CliError::message("the server has not restarted"));
    }

    let swarm = server.api.info().await?.swarm;
    if swarm.local_node_state == LocalNodeState::Locked {
        server.api.unlock_swarm(key).await?;
    }
    if swarm.local_node_state != LocalNodeState::Active || !swarm.error.is_empty() {
        let state = swarm.local_node_state;
        let text = format!("its swarm state is {state}. {}", swarm.error);
        return Err(CliError::message(text.trim_end()));
    }

    let now = read(api).await?;
    let containers = server.api.containers(false).await?;
    let containers: Vec<&str> = containers.iter().map(|own| own.id.as_str()).collect();
    plan::check_recovered(before, &now, &server.node.id, &containers).map_err(CliError::message)
}

async fn set_label(api: &Client, server: &Server, is_rebooting: bool) -> Result {
    let boot = is_rebooting.then_some(server.boot.as_str());
    crate::node::set_label(api, &server.node.id, LABEL, boot).await
}
