//! The lifecycle commands: `stop`, `restart`, `kill`, `pause`, `unpause`, `rename`, `wait`, `rm` and `prune`.

use clap::Args;
use futures_util::{StreamExt, stream};
use shoal_api_types::client::Call;

use super::attached;
use crate::{
    error::{CliError, Result},
    opts::int,
    output,
    prune::PruneFlags,
    session::{Session, refusal},
};

/// The maximum number of concurrent requests.
const MAX_CONCURRENT: usize = 50;

#[derive(Debug, Args)]
pub(crate) struct Containers {
    #[arg(required = true, value_name = "CONTAINER")]
    names: Vec<String>,
}

/// Flags of `stop` and `restart`.
#[derive(Debug, Args)]
pub(crate) struct StopArgs {
    /// Signal to send to the container
    #[arg(short, long, value_name = "string")]
    signal: Option<String>,
    /// Seconds to wait before killing the container
    #[arg(short, long, alias = "time", value_name = "int", value_parser = int)]
    timeout: Option<i64>,
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct KillArgs {
    /// Signal to send to the container
    #[arg(short, long, value_name = "string")]
    signal: Option<String>,
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RenameArgs {
    #[arg(value_name = "CONTAINER")]
    container: String,
    #[arg(value_name = "NEW_NAME")]
    name: String,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Force the removal of a running container (uses SIGKILL)
    #[arg(short, long)]
    force: bool,
    /// Remove the specified link
    #[arg(short, long)]
    link: bool,
    /// Remove anonymous volumes associated with the container
    #[arg(short, long)]
    volumes: bool,
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

/// Applies `action` to each container.
pub(super) async fn each(session: &Session, containers: &Containers, action: &str) -> Result {
    let call = |name: &str| session.api.container_action(name, action);
    all(&containers.names, false, call).await
}

/// Sends the calls concurrently, and prints the names of the containers in order. With `ignore_missing`, a missing container is
/// reported but is not an error.
async fn all(
    containers: &[String],
    ignore_missing: bool,
    call: impl Fn(&str) -> Call<()>,
) -> Result {
    let results = containers.iter().map(|name| {
        let call = call(name);
        async move { (name, call.await.map_err(CliError::from)) }
    });
    let mut results = stream::iter(results).buffered(MAX_CONCURRENT);
    let mut errors = Vec::new();
    while let Some((name, result)) = results.next().await {
        match result {
            Ok(()) => output::line(name)?,
            Err(error) if ignore_missing && error.is_not_found() => output::note(error.to_string()),
            Err(error) => errors.push(refusal(error)?),
        }
    }
    CliError::all(errors)
}

/// `action` is `stop` or `restart`.
pub(super) async fn stop(session: &Session, args: &StopArgs, action: &str) -> Result {
    let timeout = args.timeout.map(|seconds| seconds.to_string());
    let call = |name: &str| {
        session
            .api
            .container_action(name, action)
            .query("signal", args.signal.as_deref().unwrap_or_default())
            .query("t", timeout.as_deref().unwrap_or_default())
    };
    all(&args.containers, false, call).await
}

pub(super) async fn kill(session: &Session, args: &KillArgs) -> Result {
    let signal = args.signal.as_deref().unwrap_or_default();
    let api = &session.api;
    let call = |name: &str| api.container_action(name, "kill").query("signal", signal);
    all(&args.containers, false, call).await
}

pub(super) async fn rename(session: &Session, args: &RenameArgs) -> Result {
    let (old, new) = (args.container.trim(), args.name.trim());
    if old.is_empty() || new.is_empty() {
        return Err(CliError::message(
            "Error: Neither old nor new names may be empty",
        ));
    }
    let call = session.api.container_action(old, "rename");
    if let Err(error) = call.query("name", new).await {
        let context = format!("\nError: failed to rename container named {old}");
        return Err(refusal(error)?.wrap("", context));
    }
    Ok(())
}

pub(super) async fn rm(session: &Session, args: &RemoveArgs) -> Result {
    let is_empty = |name: &String| name.trim_matches('/').is_empty();
    if args.containers.iter().any(is_empty) {
        return Err(CliError::message("Container name cannot be empty"));
    }
    let call = |name: &str| {
        session
            .api
            .remove_container(name.trim_matches('/'))
            .flag("force", args.force)
            .flag("link", args.link)
            .flag("v", args.volumes)
    };
    all(&args.containers, args.force, call).await
}

pub(super) async fn wait(session: &Session, containers: &Containers) -> Result {
    let mut errors = Vec::new();
    for name in &containers.names {
        match session.api.wait_container(name).await {
            Ok(exit) => output::line(attached::exit_code(exit).await?.to_string())?,
            Err(error) => errors.push(refusal(error)?),
        }
    }
    CliError::all(errors)
}

/// Removes and lists the stopped containers. Returns the number of bytes freed.
pub(crate) async fn prune(session: &Session, flags: &PruneFlags) -> Result<u64> {
    flags.confirm("all stopped containers")?;
    let report = session.api.prune_containers(&flags.filters()).await?;
    output::deleted("Containers", report.deleted)?;
    Ok(report.reclaimed)
}
