//! `shoal export` and `shoal commit`, which save a container's files as an archive or an image.

use std::path::PathBuf;

use clap::Args;
use shoal_project::model::reference;

use super::find;
use crate::{error::Result, image, output, session::Session};

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Write to a file, instead of STDOUT
    #[arg(short, long, value_name = "string")]
    output: Option<PathBuf>,
    #[arg(value_name = "CONTAINER")]
    container: String,
}

#[derive(Debug, Args)]
pub(crate) struct CommitArgs {
    /// Author (e.g., "John Hannibal Smith <hannibal@a-team.com>")
    #[arg(short, long, value_name = "string")]
    author: Option<String>,
    /// Apply Dockerfile instruction to the created image
    #[arg(short, long, value_name = "list")]
    change: Vec<String>,
    /// Commit message
    #[arg(short, long, value_name = "string")]
    message: Option<String>,
    /// Pause container during commit (default true)
    #[arg(short, long, value_name = "bool")]
    pause: Option<bool>,
    #[arg(value_name = "CONTAINER")]
    container: String,
    #[arg(value_name = "REPOSITORY[:TAG]")]
    reference: Option<String>,
}

pub(super) async fn export(session: &Session, args: &ExportArgs) -> Result {
    image::check_archive(args.output.as_deref())?;
    let api = &session.api;
    let archive = find::or_task(api, &args.container, |container| {
        api.export_container(container)
    })
    .await?;
    image::write_archive(archive, args.output.as_deref()).await
}

pub(super) async fn commit(session: &Session, args: &CommitArgs) -> Result {
    let mut request = session
        .api
        .commit_container(&args.container)
        .query("author", args.author.as_deref().unwrap_or_default())
        .query("comment", args.message.as_deref().unwrap_or_default());
    for change in &args.change {
        request = request.query("changes", change.as_str());
    }
    if args.pause == Some(false) {
        request = request.query("pause", "0");
    }
    if let Some(name) = &args.reference {
        let reference = reference::parse(name)?.with_default_tag();
        request = request
            .query("repo", reference.name())
            .query("tag", reference.tag().unwrap_or_default());
    }
    output::line(request.await?.id)
}
