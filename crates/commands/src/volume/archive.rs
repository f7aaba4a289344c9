//! `shoal volume export` and `shoal volume import`.

mod sockets;

use std::{
    io::IsTerminal,
    path::{Path, PathBuf},
};

use clap::Args;
use futures_util::TryStreamExt as _;
use shoal_api_types::client::ClientError;
use shoal_project::run::volumes::wait_until_reported;

use self::sockets::OmittedSockets;
use crate::{
    error::{CliError, Result},
    image, output,
    service::node_id,
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Read the files while containers change them; a database's archive is then not usable
    #[arg(long, conflicts_with = "pause")]
    live: bool,
    /// Export the copy on this node (default: the volume's home, or else the node that has it)
    #[arg(long, value_name = "string")]
    node: Option<String>,
    /// Write to a file, instead of STDOUT
    #[arg(short, long, value_name = "string")]
    output: Option<PathBuf>,
    /// Pause the volume's writers for the whole export, instead of making a temporary copy
    #[arg(long)]
    pause: bool,
    #[arg(value_name = "VOLUME")]
    volume: String,
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// Read from a file, instead of STDIN
    #[arg(short, long, value_name = "string")]
    input: Option<PathBuf>,
    /// Import on this node (default: the node that has the volume, or else this node)
    #[arg(long, value_name = "string")]
    node: Option<String>,
    /// Let this stack's deploy tokens mount the volume (default: the stack that uses the name)
    #[arg(long, value_name = "string")]
    stack: Option<String>,
    #[arg(value_name = "VOLUME")]
    volume: String,
}

pub(super) async fn export(session: &Session, args: &ExportArgs) -> Result {
    image::check_archive(args.output.as_deref())?;
    // A node that ignores `copy` pauses instead, so its archive is of one instant too.
    let call = session.api.export_volume(&args.volume, !args.live);
    let archive = call
        .flag("copy", !args.live && !args.pause)
        .flag("live", args.live)
        .query("node", args.node.as_deref().unwrap_or_default())
        .await?;

    let mut sockets = OmittedSockets::default();
    let archive = archive.inspect_ok(|chunk| sockets.scan(chunk));
    let result = image::write_archive_with_mode(archive, args.output.as_deref(), 0o600).await;
    if let Some(note) = sockets.note().filter(|_| result.is_ok()) {
        output::note(note);
    }
    if matches!(result, Err(CliError::Client(ClientError::Lost(_)))) {
        output::note(
            "The export is incomplete. If the volume's node aborted it, the log of that daemon has the reason.",
        );
    }
    result
}

pub(super) async fn import(session: &Session, args: &ImportArgs) -> Result {
    if args.input.is_none() && std::io::stdin().is_terminal() {
        return Err(CliError::message(
            "no archive to import: use --input, or redirect standard input",
        ));
    }
    let path = args
        .input
        .as_deref()
        .unwrap_or_else(|| Path::new(image::STDIN));
    let archive = image::open(path).await?;
    let api = &session.api;
    let node = match &args.node {
        Some(node) => api.node(&node_id(api, node).await?).await?.id,
        None => String::new(),
    };
    api.import_volume(&args.volume)
        .query("node", &node)
        .query("stack", args.stack.as_deref().unwrap_or_default())
        .tar(archive)
        .await?;
    let cx = &session.engine();
    let reported = wait_until_reported(cx, &args.volume, &node);
    if reported.await.is_err() {
        output::note(
            "WARNING: the managers do not list the volume yet; check \"shoal volume ls --cluster\" before a service uses it",
        );
    }
    output::line(&args.volume)
}
