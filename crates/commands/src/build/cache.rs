//! `shoal builder`: manages the build cache.

use clap::{Args, Subcommand};

use super::BuildArgs;
use crate::{error::Result, opts::Bytes, output, prune::PruneFlags, session::Session};

#[derive(Debug, Subcommand)]
pub(crate) enum BuilderCommand {
    /// Build an image from a Dockerfile
    Build(Box<BuildArgs>),
    /// Remove build cache
    Prune(PruneArgs),
}

#[derive(Debug, Args)]
pub(crate) struct PruneArgs {
    /// Remove all unused build cache, not just dangling entries
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    flags: PruneFlags,
    /// Keep up to this much build cache
    #[arg(long, value_name = "bytes")]
    keep_storage: Option<Bytes>,
}

pub(crate) async fn run(session: &Session, command: BuilderCommand) -> Result {
    let args = match command {
        BuilderCommand::Build(args) => return super::run(session, &args).await,
        BuilderCommand::Prune(args) => args,
    };
    let which = if args.all { "all" } else { "all dangling" };
    args.flags.ask(&format!(
        "WARNING! This will remove {which} build cache. Are you sure you want to continue?"
    ))?;
    let kept = args.keep_storage.map(|Bytes(kept)| kept.to_string());
    let call = session.api.prune_builds(args.all, &args.flags.filters());
    let report = call.query("keep-storage", kept.unwrap_or_default()).await?;
    output::deleted("build cache objects", report.deleted)?;
    output::reclaimed(report.reclaimed)
}
