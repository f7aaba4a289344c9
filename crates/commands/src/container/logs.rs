//! `shoal logs`.

use std::{
    io::{self, IsTerminal as _},
    sync::atomic::{AtomicBool, Ordering},
};

use clap::Args;
use shoal_api_types::client::LogOptions;

use super::{find, relay::Output};
use crate::{
    error::Result,
    session::Session,
    time::{Clock, Range},
};

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    /// Show the attributes that log options add to each line
    #[arg(long)]
    details: bool,
    /// Follow log output
    #[arg(short, long)]
    follow: bool,
    /// Show logs since a timestamp (e.g. "2013-01-02T13:23:37Z") or a duration ago (e.g. "42m")
    #[arg(long, value_name = "string", default_value = "")]
    since: String,
    /// Number of lines to show from the end of the logs
    #[arg(short = 'n', long, value_name = "string", default_value = "all")]
    tail: String,
    /// Show timestamps
    #[arg(short, long)]
    timestamps: bool,
    /// Show logs until a timestamp (e.g. "2013-01-02T13:23:37Z") or a duration ago (e.g. "42m")
    #[arg(long, value_name = "string", default_value = "")]
    until: String,
    #[arg(value_name = "CONTAINER")]
    container: String,
}

pub(super) async fn logs(session: &Session, args: &LogsArgs) -> Result {
    let range = Range::parse(&Clock::system(), &args.since, &args.until, args.follow)?;
    // A program would take the note for the container's output.
    if io::stderr().is_terminal() {
        range.explain();
    }

    let api = &session.api;
    let options = LogOptions {
        stdout: true,
        stderr: true,
        follow: args.follow,
        timestamps: args.timestamps,
        details: args.details,
        since: range.since(),
        until: range.until(),
        tail: args.tail.clone(),
    };
    let is_task = AtomicBool::new(false);
    let logs = find::or_task(api, &args.container, |container| {
        is_task.store(container != args.container, Ordering::Relaxed);
        api.container_logs(container, &options)
    })
    .await?;
    if is_task.into_inner() {
        find::note_other_tasks(api, &args.container, "service logs").await;
    }
    Output::new(logs.is_multiplexed())?
        .copy(logs.into_bytes())
        .await
}
