//! `shoal project fork`. The leader makes the copy, so an interruption does not stop it.

use std::time::Duration;

use clap::Args;
use shoal_api_types::wire::ForkRequest;
use shoal_project::{
    model::{event::ProgressLines as _, stack::Stack},
    ops::restore,
    platform::local_user,
    run::{
        expiry,
        fork::{self, create, print_notes, print_plan, read, summary},
        ready,
    },
    text::printable,
};

use super::{
    Project,
    fork_route::Addresses,
    restore::{PointArgs, origin},
};
use crate::{
    error::{CliError, Result},
    opts::Preview,
    output::{self, progress::Board},
    session::retried,
    token,
};

#[derive(Debug, Args)]
pub(super) struct ForkArgs {
    /// Do not copy the data of this volume or host path
    #[arg(long, value_name = "list")]
    empty: Vec<String>,
    /// Remove the copy with its data after this time, at most 30d (default 1d)
    #[arg(long, value_name = "duration", value_parser = token::lifetime)]
    expires: Option<i64>,
    #[command(flatten)]
    point: PointArgs,
    #[command(flatten)]
    preview: Preview,
    /// Serve the copy at this host, behind a new password (format: HOST[=PRODUCTION_HOST])
    #[arg(long, value_name = "list")]
    route: Vec<String>,
    /// Seconds to wait for the copy's services to start
    #[arg(long, value_name = "int", default_value_t = restore::DEFAULT_TIMEOUT)]
    timeout: u32,
    #[arg(value_name = "NAME")]
    fork: String,
}

pub(super) async fn run(project: &Project<'_>, args: &ForkArgs) -> Result {
    let (name, stack) = (&args.fork, Stack::checked(&args.fork)?);
    let cx = &project.session.for_stack(name).engine();
    let mut request = ForkRequest {
        source: project.name.clone(),
        lifetime: args.expires.unwrap_or(0),
        empty: args.empty.clone(),
        user: local_user(),
        ..args.point.request()?
    };
    let addresses = Addresses::plan(project, &args.route).await?;
    if args.preview.plan || request.at.is_some() || !request.point.is_empty() {
        let plan = fork::plan(cx, name, &mut request).await?;
        origin(&plan).map_or(Ok(()), output::line)?;
        if args.preview.plan {
            print_plan(cx, &plan)?;
            return addresses
                .urls()
                .try_for_each(|url| output::line(format!("  serve it at {url}")));
        }
    }

    let mut board = Board::on_stderr(false);
    board.show(name, "copying", None)?;
    let created = create(cx, name, &request).await;
    board.remove(name);
    board.clear();
    let status = created?;
    output::line(summary(&status))?;
    print_notes(cx, &status)?;

    let services = retried(|| cx.services(&stack.filters(), false)).await?;
    let login = addresses
        .add(cx, &stack, &services)
        .await
        .map_err(|error| {
            error.wrap(
                format!("{name} exists, but has no address: "),
                format!("\nRemove it with: shoal project -p {name} rm"),
            )
        })?;
    let ids: Vec<String> = services.into_iter().map(|service| service.id).collect();
    let timeout = Duration::from_secs(args.timeout.into());
    let problems = ready::until_running(cx, &ids, false, timeout, &mut board).await?;
    // The services of a removed fork have no problems either.
    let status = read(cx, name).await?;

    let way = login.unwrap_or_else(|| format!("shoal project -p {name} forward SERVICE PORT"));
    output::line(format!(
        "\n{name} expires {}.\n  \
         Reach it:  {way}\n  \
         Remove it: shoal project -p {name} rm",
        expiry::time_left(status.expires_at).unwrap_or_default()
    ))?;
    if problems.is_empty() {
        return Ok(());
    }
    Err(CliError::message(format!(
        "{name} is not ready, perhaps because it needs outside access. See: shoal project -p {name} logs\n  {}",
        printable::lines(&problems.join("\n  "))
    )))
}
