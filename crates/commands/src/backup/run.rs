//! `shoal backup run`. The cluster performs the runs, so they continue if this command ends.

use clap::Args;
use shoal_api_types::{
    client::Client,
    wire::{BackupOverview, BackupRunRequest},
};
use shoal_project::ops::backup;

use crate::{
    error::{CliError, Result},
    output::{Terminal, progress::Board},
};

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Dismiss the problem that the backups of these volumes have shrunk
    #[arg(long, requires = "names")]
    accept_size: bool,
    /// Exit immediately instead of waiting for the backups
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Volumes or projects. A volume is saved with its project. The default is everything
    #[arg(value_name = "VOLUME")]
    names: Vec<String>,
}

pub(super) async fn run(api: &Client, overview: &BackupOverview, args: RunArgs) -> Result {
    let request = BackupRunRequest {
        names: args.names,
        accept_size: args.accept_size,
        projects: true,
    };
    let pending = api.run_backups(&request).await?;
    if request.names.is_empty() {
        crate::backup::warn_of_uncovered(overview);
    }
    if args.detach {
        return pending
            .keys()
            .try_for_each(|name| crate::backup::report(name, &request.names, name));
    }

    let mut board = Board::on_stderr(args.quiet);
    let (saved, errors) = backup::wait(api, &Terminal, &mut board, pending).await?;

    saved
        .iter()
        .try_for_each(|(name, line)| crate::backup::report(name, &request.names, line))?;
    CliError::all(errors)
}
