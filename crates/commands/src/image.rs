//! `shoal image …` and its short forms.

mod history;
mod list;
pub(crate) mod push;
mod search;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use futures_util::{Stream, TryStreamExt};
use shoal_api_types::{client::ByteStream, wire::DeleteItem};
use shoal_image_name::digest::Digest;
use shoal_project::model::reference::{Reference, parse};
use tokio::io::AsyncWriteExt;

use crate::{
    error::{CliError, Result},
    inspect,
    opts::ObjectFormat,
    output::{
        self,
        progress::{self, Board},
    },
    prune::PruneFlags,
    session::{Session, refusal},
};

pub(crate) use self::{
    list::{COLUMNS, ImagesArgs, rows},
    search::{SearchArgs, search},
};

// Commands that exist both at the top level and under `image`. clap would show a doc comment in the help.
#[derive(Debug, Subcommand)]
pub(crate) enum SharedCommand {
    /// Build an image from a Dockerfile
    Build(Box<crate::build::BuildArgs>),
    /// Show the history of an image
    History(history::HistoryArgs),
    /// Create an image from a tar archive of a filesystem
    Import(ImportArgs),
    /// Load an image from a tar archive or STDIN
    Load(LoadArgs),
    /// Download an image from a registry
    Pull(PullArgs),
    /// Upload an image to a registry
    Push(push::PushArgs),
    /// Save one or more images to a tar archive (streamed to STDOUT by default)
    Save(SaveArgs),
    /// Create a tag TARGET_IMAGE that refers to SOURCE_IMAGE
    Tag {
        #[arg(value_name = "SOURCE_IMAGE[:TAG]")]
        source: String,
        #[arg(value_name = "TARGET_IMAGE[:TAG]")]
        target: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ImageCommand {
    #[command(flatten)]
    Shared(SharedCommand),
    /// Display detailed information on one or more images
    Inspect {
        #[command(flatten)]
        format: ObjectFormat,
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
    },
    /// List images
    #[command(visible_alias = "list")]
    Ls(ImagesArgs),
    /// Remove unused images
    Prune {
        /// Remove all unused images, not just untagged ones
        #[arg(short, long)]
        all: bool,
        #[command(flatten)]
        flags: PruneFlags,
    },
    /// Remove one or more images
    #[command(visible_alias = "remove")]
    Rm(RemoveArgs),
    /// Copy an image from another node to this manager, so that services can run it on every node
    Share {
        /// Node that has the image
        #[arg(long, value_name = "NODE")]
        from: String,
        #[arg(value_name = "NAME[:TAG]")]
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// Apply Dockerfile instruction to the created image
    #[arg(short, long, value_name = "list")]
    change: Vec<String>,
    /// Set commit message for imported image
    #[arg(short, long, value_name = "string", default_value = "")]
    message: String,
    /// Platform of the image (format: "os[/arch[/variant]]")
    #[arg(long, value_name = "string", default_value = "")]
    platform: String,
    #[arg(value_name = "file|URL|-")]
    source: String,
    #[arg(value_name = "REPOSITORY[:TAG]")]
    reference: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct LoadArgs {
    /// Read from tar archive file, instead of STDIN
    #[arg(short, long, value_name = "string")]
    input: Option<PathBuf>,
    /// Load only the given platform variant. Formatted as "os[/arch[/variant]]" (e.g., "linux/amd64")
    #[arg(long, value_name = "string", default_value = "")]
    platform: String,
    /// Suppress the load output
    #[arg(short, long)]
    quiet: bool,
}

#[derive(Debug, Args)]
pub(crate) struct PullArgs {
    /// Download all tagged images in the repository
    #[arg(short, long)]
    all_tags: bool,
    /// Platform of the image (format: "os[/arch[/variant]]")
    #[arg(long, value_name = "string", default_value = "")]
    platform: String,
    /// Suppress verbose output
    #[arg(short, long)]
    quiet: bool,
    #[arg(value_name = "NAME[:TAG|@DIGEST]")]
    name: String,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Force removal of the image
    #[arg(short, long)]
    force: bool,
    /// Do not delete untagged parents
    #[arg(long)]
    no_prune: bool,
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct SaveArgs {
    /// Write to a file, instead of STDOUT
    #[arg(short, long, value_name = "string")]
    output: Option<PathBuf>,
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
}

/// Standard input, opened as a file.
pub(crate) const STDIN: &str = "/dev/stdin";

pub(crate) async fn run(session: &Session, command: ImageCommand) -> Result {
    match command {
        ImageCommand::Shared(command) => run_shared(session, command).await,
        ImageCommand::Inspect { format, images } => {
            inspect::print(&images, &format, |image| session.api.image(image)).await
        }
        ImageCommand::Ls(args) => list::ls(session, &args).await,
        ImageCommand::Prune { all, flags } => output::reclaimed(prune(session, all, &flags).await?),
        ImageCommand::Rm(args) => rm(session, &args).await,
        ImageCommand::Share { from, name } => {
            let name = parse(&name)?.with_default_tag().familiar();
            session.api.share_image(&name, &from).await?;
            output::line(name)
        }
    }
}

pub(crate) async fn run_shared(session: &Session, command: SharedCommand) -> Result {
    match command {
        SharedCommand::Build(args) => crate::build::run(session, &args).await,
        SharedCommand::History(args) => history::history(session, &args).await,
        SharedCommand::Import(args) => import(session, &args).await,
        SharedCommand::Load(args) => load(session, &args).await,
        SharedCommand::Pull(args) => pull(session, &args).await,
        SharedCommand::Push(args) => push::push(session, &args).await,
        SharedCommand::Save(args) => save(session, &args).await,
        SharedCommand::Tag { source, target } => {
            let target = parse(&target)?;
            let (name, tag) = (target.familiar_name(), target.tag().unwrap_or("latest"));
            Ok(session.api.tag_image(&source, &name, tag).await?)
        }
    }
}

async fn pull(session: &Session, args: &PullArgs) -> Result {
    let reference = push::with_tag(&args.name, args.all_tags, args.quiet)?;
    pull_to(session, &reference, &args.platform, Board::new(args.quiet)).await?;
    output::line(reference.to_string())
}

/// Pulls an image and shows the progress on `board`. A reference without a tag or digest pulls all tags.
pub(crate) async fn pull_to(
    session: &Session,
    reference: &Reference,
    platform: &str,
    board: Board,
) -> Result {
    let auth = session.config.registry_auth(reference)?;
    // The `tag` parameter also accepts a digest.
    let digest = reference.digest().map(Digest::as_str);
    let tag = digest.or_else(|| reference.tag()).unwrap_or("");
    let call = session
        .api
        .pull_image(&reference.familiar_name(), Some(&auth));
    progress::stream(call.query("tag", tag).query("platform", platform), board)
        .await
        .map(drop)
}

pub(crate) async fn open(path: &Path) -> Result<tokio::fs::File> {
    let file = if path.is_dir() {
        Err(std::io::ErrorKind::IsADirectory.into())
    } else if path == Path::new(STDIN) {
        crate::platform::duplicate(std::io::stdin())
    } else {
        tokio::fs::File::open(path).await
    };
    file.map_err(CliError::file(format!("open {}", path.display())))
}

async fn load(session: &Session, args: &LoadArgs) -> Result {
    use std::io::IsTerminal;
    if args.input.is_none() && std::io::stdin().is_terminal() {
        return Err(CliError::message(
            "requested load from stdin, but stdin is empty: name the archive with --input",
        ));
    }
    let archive = open(args.input.as_deref().unwrap_or_else(|| Path::new(STDIN))).await?;
    // Always sent, because the daemon's default is quiet.
    let is_quiet = args.quiet || !output::is_terminal();
    let call = session
        .api
        .load_images()
        .query("quiet", if is_quiet { "1" } else { "0" })
        .query("platform", &args.platform);
    progress::stream(call.tar(archive), Board::new(false))
        .await
        .map(drop)
}

async fn import(session: &Session, args: &ImportArgs) -> Result {
    let reference = args.reference.as_deref().map(parse).transpose()?;
    let source = args.source.as_str();
    let mut call = if source.starts_with("http://") || source.starts_with("https://") {
        session.api.import_image(source)
    } else {
        let archive = open(Path::new(if source == "-" { STDIN } else { source })).await?;
        session.api.import_image("-").tar(archive)
    };
    call = call
        .query("message", &args.message)
        .query("platform", &args.platform);
    if let Some(reference) = reference {
        call = call
            .query("repo", reference.familiar_name())
            .query("tag", reference.tag().unwrap_or(""));
    }
    for change in &args.change {
        call = call.query("changes", change);
    }
    progress::stream(call, Board::new(false)).await.map(drop)
}

async fn save(session: &Session, args: &SaveArgs) -> Result {
    check_archive(args.output.as_deref())?;
    let archive = session.api.save_images(&args.images).await?;
    write_archive(archive, args.output.as_deref()).await
}

/// Fails if an archive would be written to a terminal.
pub(crate) fn check_archive(to: Option<&Path>) -> Result {
    if to.is_none() && output::is_terminal() {
        return Err(CliError::message(
            "cowardly refusing to save to a terminal. Use the -o flag or redirect",
        ));
    }
    Ok(())
}

/// Writes an archive to a file, or to standard output.
pub(crate) async fn write_archive(archive: ByteStream, to: Option<&Path>) -> Result {
    write_archive_with_mode(archive, to, 0o666).await
}

/// Like [`write_archive`]. On Unix, the file gets `mode`, less the umask.
pub(crate) async fn write_archive_with_mode(
    mut archive: impl Stream<Item = <ByteStream as Stream>::Item> + Unpin,
    to: Option<&Path>,
    mode: u32,
) -> Result {
    let Some(path) = to else {
        while let Some(chunk) = archive.try_next().await? {
            output::write(chunk)?;
        }
        return Ok(());
    };
    // The rename below would replace a device or a named pipe.
    if path.exists() && !path.is_file() {
        return write_file(archive, path, path, mode).await.map(drop);
    }
    // An existing file is only replaced by a complete archive.
    let mut partial = path.as_os_str().to_owned();
    partial.push(".partial");
    // The leftover of an interrupted command would keep its mode.
    let _ = tokio::fs::remove_file(&partial).await;
    let result = async {
        let file = write_file(archive, Path::new(&partial), path, mode).await?;
        file.sync_all().await.map_err(CliError::path(path))?;
        tokio::fs::rename(&partial, path)
            .await
            .map_err(CliError::path(path))
    }
    .await;
    if result.is_err() {
        // The file may not exist.
        let _ = tokio::fs::remove_file(&partial).await;
    }
    result
}

/// Writes an archive to `to`. Errors name the path `shown`.
async fn write_file(
    mut archive: impl Stream<Item = <ByteStream as Stream>::Item> + Unpin,
    to: &Path,
    shown: &Path,
    mode: u32,
) -> Result<tokio::fs::File> {
    let mut options = tokio::fs::File::options();
    #[cfg(unix)]
    options.mode(mode);
    #[cfg(not(unix))]
    let _ = mode;

    let file = options
        .write(true)
        .create(true)
        .truncate(true)
        .open(to)
        .await;
    let mut file = file.map_err(CliError::path(shown))?;
    while let Some(chunk) = archive.try_next().await? {
        let written = file.write_all(&chunk).await;
        written.map_err(CliError::path(shown))?;
    }
    // Tokio reports the error of the last write only here.
    file.flush().await.map_err(CliError::path(shown))?;
    Ok(file)
}

/// Formats a line for each deleted and each untagged item, with the given prefixes.
fn removed(items: &[DeleteItem], deleted: &str, untagged: &str) -> String {
    let mut lines = String::new();
    for item in items {
        for (prefix, name) in [(deleted, &item.deleted), (untagged, &item.untagged)] {
            if !name.is_empty() {
                lines.push_str(&format!("{prefix}: {name}\n"));
            }
        }
    }
    lines
}

/// Removes and lists the unused images. Returns the number of bytes freed.
pub(crate) async fn prune(session: &Session, all: bool, flags: &PruneFlags) -> Result<u64> {
    let (objects, dangling) = if all {
        (
            "all images without at least one container associated to them",
            "false",
        )
    } else {
        ("all dangling images", "true")
    };
    flags.confirm(objects)?;
    let report = session
        .api
        .prune_images(&flags.filters().with("dangling", dangling))
        .await?;
    if let Some(items) = report.deleted.filter(|items| !items.is_empty()) {
        output::line(format!(
            "Deleted Images:\n{}",
            removed(&items, "deleted", "untagged")
        ))?;
    }
    Ok(report.reclaimed)
}

async fn rm(session: &Session, args: &RemoveArgs) -> Result {
    let mut errors = Vec::new();
    for image in &args.images {
        let call = session
            .api
            .remove_image(image, args.force)
            .flag("noprune", args.no_prune);
        match call.await.map_err(CliError::from) {
            Ok(items) => output::write(removed(&items, "Deleted", "Untagged"))?,
            Err(error) if args.force && error.is_not_found() => output::note(error.to_string()),
            Err(error) => errors.push(refusal(error)?),
        }
    }
    CliError::all(errors)
}
