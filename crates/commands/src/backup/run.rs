//! `shoal backup run`. The cluster performs the runs, so they continue if this command ends.

use std::time::Duration;

use clap::Args;
use shoal_api_types::{
    client::Client,
    wire::{BackupOverview, BackupRepository, BackupRunRequest},
};
use shoal_project::{
    model::event::{Fraction, ProgressLines as _},
    run::wait::Wait,
    text::human,
};

use crate::{
    error::{CliError, Result},
    output::{Terminal, progress::Board},
};

/// How long the cluster may fail to answer, as during an election.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);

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
    let mut pending = api.run_backups(&request).await?;
    if request.names.is_empty() {
        crate::backup::warn_of_uncovered(overview);
    }
    if args.detach {
        return pending
            .keys()
            .try_for_each(|name| crate::backup::report(name, &request.names, name));
    }

    let mut board = Board::on_stderr(args.quiet);
    let (mut saved, mut errors) = (Vec::new(), Vec::new());
    Wait::unlimited(&Terminal)
        .until(async |_| {
            let overview = poll(api).await?;
            let repositories = [overview.repositories, overview.projects].concat();
            for (name, number) in std::mem::take(&mut pending) {
                let found = repositories.iter().find(|r| r.name == name);
                let ended = found.filter(|repository| repository.runs >= number);

                if ended.is_none()
                    && let Some(progress) = found.and_then(|r| r.progress.as_ref())
                {
                    let fraction = (progress.total_bytes > 0).then_some(Fraction {
                        current: progress.bytes,
                        total: progress.total_bytes,
                        counts: true,
                    });
                    board.show(&name, &progress.phase, fraction)?;
                    pending.insert(name, number);
                    continue;
                }

                board.remove(&name);
                match outcome(&name, ended) {
                    Ok(line) => saved.push((name, line)),
                    Err(error) => errors.push(error),
                }
            }
            Ok(pending.is_empty().then_some(()))
        })
        .await?;

    saved
        .iter()
        .try_for_each(|(name, line)| crate::backup::report(name, &request.names, line))?;
    CliError::all(errors)
}

async fn poll(api: &Client) -> Result<BackupOverview> {
    Wait::within(&Terminal, OUTAGE_TIMEOUT)
        .until(async |is_late| match api.backup_overview().await {
            Ok(overview) => Ok(Some(overview)),
            Err(_) if !is_late => Ok(None),
            Err(error) => {
                let hint = "\nThe backups may still complete: see \"shoal backup ls\"";
                Err(CliError::from(error).wrap("", hint))
            }
        })
        .await
}

fn outcome(name: &str, ended: Option<&BackupRepository>) -> Result<String> {
    let problem = match ended {
        None => "the run was cancelled, because the volume or the settings changed".to_owned(),
        Some(ended) if !ended.error.is_empty() => ended.error.clone(),
        // The new backup may share the damaged data.
        Some(ended) if ended.status == "damaged" => ended.repository_error.clone(),
        Some(BackupRepository {
            last_id,
            size: Some(size),
            ..
        }) => {
            let (id, size) = (human::short_id(last_id), human::binary_size(*size));
            return Ok(format!("{name}: saved {size} as backup {id}"));
        }
        Some(_) => "the volume was replaced during the run".to_owned(),
    };
    Err(CliError::message(format!(
        "failed to back up {name}: {problem}"
    )))
}
