//! `shoal machine …`: combines the servers of a provider with `node add`, `node retire` and `node replace`.

mod create;
mod fleet;
mod list;
mod remove;
mod replace;

use clap::Subcommand;
use tokio_rustls::rustls::crypto::aws_lc_rs;

use crate::{error::Result, session::Session};

#[derive(Debug, Subcommand)]
pub(crate) enum MachineCommand {
    /// Create servers, and add them to the cluster or create one
    Create(create::CreateArgs),
    /// List the servers that Shoal has created, with their prices
    #[command(visible_alias = "list")]
    Ls(list::ListArgs),
    /// Replace a live or dead server with a new one, and delete it
    Replace(replace::ReplaceArgs),
    /// Move everything off servers, and delete them
    #[command(visible_alias = "remove")]
    Rm(remove::RemoveArgs),
}

pub(crate) async fn run(session: &Session, command: MachineCommand) -> Result {
    // An error means that a provider is already installed.
    let _ = aws_lc_rs::default_provider().install_default();
    match command {
        MachineCommand::Create(args) => Box::pin(create::run(session, &args)).await,
        MachineCommand::Ls(args) => Box::pin(list::run(session, &args)).await,
        MachineCommand::Replace(args) => Box::pin(replace::run(session, &args)).await,
        MachineCommand::Rm(args) => Box::pin(remove::run(session, &args)).await,
    }
}
