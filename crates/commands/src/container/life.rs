//! Commands that change what containers do: `stop`, `restart`, `kill`, `pause`, `rename`, `wait`, `rm`, `prune`.

use clap::Args;
use futures_util::{StreamExt, stream};
use serde_json::Value;

use super::attached;
use crate::{
    api::Request,
    error::{CliError, Result},
    opts::{Filter, Filters, int},
    output,
    session::Session,
};

/// So many containers are worked on at once.
const AT_ONCE: usize = 50;

/// Flags of `stop` and `restart`.
#[derive(Debug, Args)]
pub(crate) struct StopArgs {
    /// Signal to send to the container
    #[arg(short, long, value_name = "string")]
    signal: Option<String>,
    /// Seconds to wait before killing the container
    #[arg(short, long, alias = "time", value_name = "int", value_parser = int)]
    timeout: Option<i64>,
    #[arg(hide = true, required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct KillArgs {
    /// Signal to send to the container
    #[arg(short, long, value_name = "string")]
    signal: Option<String>,
    #[arg(hide = true, required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RenameArgs {
    #[arg(hide = true, value_name = "CONTAINER")]
    container: String,
    #[arg(hide = true, value_name = "NEW_NAME")]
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
    #[arg(hide = true, required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

/// Has `action` done to each container.
pub(super) async fn each(session: &Session, containers: &[String], action: &str) -> Result {
    let request = |name: &str| Request::post(&["containers", name, action]);
    all(session, containers, request, |_| false).await
}

/// Sends all requests at once, and prints the names of the containers in their order. What `is_fine` is said at once and
/// does not count.
async fn all(
    session: &Session,
    containers: &[String],
    request: impl Fn(&str) -> Request,
    is_fine: impl Fn(&CliError) -> bool,
) -> Result {
    let answers = containers.iter().map(|name| {
        let request = request(name);
        async move { (name, session.api.done(request).await) }
    });
    let mut answers = stream::iter(answers).buffered(AT_ONCE);
    let mut errors = Vec::new();
    while let Some((name, answer)) = answers.next().await {
        match answer {
            Ok(()) => output::line(name)?,
            Err(error) if is_fine(&error) => output::note(error.to_string()),
            Err(error @ CliError::Refused { .. }) => errors.push(error),
            Err(error) => return Err(error),
        }
    }
    CliError::all(errors)
}

/// `action`: `stop` or `restart`.
pub(super) async fn stop(session: &Session, args: &StopArgs, action: &str) -> Result {
    let grace = args.timeout.map(|seconds| seconds.to_string());
    let request = |name: &str| {
        Request::post(&["containers", name, action])
            .query("signal", args.signal.as_deref().unwrap_or_default())
            .query("t", grace.as_deref().unwrap_or_default())
    };
    all(session, &args.containers, request, |_| false).await
}

pub(super) async fn kill(session: &Session, args: &KillArgs) -> Result {
    let signal = args.signal.as_deref().unwrap_or_default();
    let request = |name: &str| Request::post(&["containers", name, "kill"]).query("signal", signal);
    all(session, &args.containers, request, |_| false).await
}

pub(super) async fn rename(session: &Session, args: &RenameArgs) -> Result {
    let (old, new) = (args.container.trim(), args.name.trim());
    if old.is_empty() || new.is_empty() {
        return Err(CliError::message(
            "Error: Neither old nor new names may be empty",
        ));
    }
    let request = Request::post(&["containers", old, "rename"]).query("name", new);
    session
        .api
        .done(request)
        .await
        .map_err(|error| match error {
            CliError::Refused { .. } => error.wrap(
                "",
                format!("\nError: failed to rename container named {old}"),
            ),
            error => error,
        })
}

pub(super) async fn rm(session: &Session, args: &RemoveArgs) -> Result {
    if args
        .containers
        .iter()
        .any(|name| name.trim_matches('/').is_empty())
    {
        return Err(CliError::message("Container name cannot be empty"));
    }
    let request = |name: &str| {
        Request::delete(&["containers", name.trim_matches('/')])
            .flag("force", args.force)
            .flag("link", args.link)
            .flag("v", args.volumes)
    };
    let is_fine = |error: &CliError| args.force && error.is_not_found();
    all(session, &args.containers, request, is_fine).await
}

pub(super) async fn wait(session: &Session, containers: &[String]) -> Result {
    let mut errors = Vec::new();
    for name in containers {
        let request = Request::post(&["containers", name, "wait"]);
        match session.api.send(request).await {
            Ok(answer) => output::line(attached::exit_code(answer).await?.to_string())?,
            Err(error @ CliError::Refused { .. }) => errors.push(error),
            Err(error) => return Err(error),
        }
    }
    CliError::all(errors)
}

pub(super) async fn prune(session: &Session, filter: &[Filter], force: bool) -> Result {
    output::reclaimed(&remove_stopped(session, filter, force).await?)
}

/// Names what it removed, and gives the daemon's report.
pub(crate) async fn remove_stopped(
    session: &Session,
    filter: &[Filter],
    force: bool,
) -> Result<Value> {
    let filters = Filters::new(filter);
    let report = session
        .prune("container", "all stopped containers", force, &filters)
        .await?;
    output::deleted("Containers", &report["ContainersDeleted"])?;
    Ok(report)
}
