//! `shoal builder`: manages the build cache.

use clap::{Args, Subcommand};

use super::BuildArgs;
use crate::{
    error::Result,
    opts::{self, Bytes, Filter},
    output,
    session::{Session, agree},
};

#[derive(Debug, Subcommand)]
pub(crate) enum BuilderCommand {
    /// Build an image from a Dockerfile
    Build(Box<BuildArgs>),
    /// Remove build cache
    Prune(PruneArgs),
}

#[derive(Debug, Args)]
pub(crate) struct PruneArgs {
    /// Remove all unused build cache, not just dangling ones
    #[arg(short, long)]
    all: bool,
    /// Provide filter values (e.g. "until=24h")
    #[arg(long, value_name = "filter")]
    filter: Vec<Filter>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
    /// Amount of disk space to keep for cache
    #[arg(long, value_name = "bytes")]
    keep_storage: Option<Bytes>,
}

pub(crate) async fn run(session: &Session, command: BuilderCommand) -> Result {
    let args = match command {
        BuilderCommand::Build(args) => return super::run(session, &args).await,
        BuilderCommand::Prune(args) => args,
    };
    if !args.force {
        let which = if args.all { "all" } else { "all dangling" };
        agree(&format!(
            "WARNING! This will remove {which} build cache. Are you sure you want to continue?"
        ))?;
    }
    let kept = args.keep_storage.map(|Bytes(kept)| kept.to_string());
    let call = session
        .api
        .prune_builds(args.all, &opts::filters(&args.filter));
    let report = call.query("keep-storage", kept.unwrap_or_default()).await?;
    output::deleted("build cache objects", report.deleted)?;
    output::reclaimed(report.reclaimed)
}
