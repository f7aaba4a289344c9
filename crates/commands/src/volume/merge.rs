//! `shoal volume merge`. The manager's module `volumes::merge` describes the procedure.

use std::{io, time::Duration};

use clap::Args;
use futures_util::TryStreamExt;
use shoal_api_types::{
    client::{ByteStream, Client},
    wire::{VolumeMergePlan, VolumeMerged, VolumeNode},
};
use shoal_project::run::{volumes::REPORT_TIMEOUT, wait::Wait};
use tokio_util::io::StreamReader;

use crate::{
    error::{CliError, Result},
    opts::Preview,
    output::{self, Terminal},
};

/// How long the containers that use a copy may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_mins(5);

#[derive(Debug, Args)]
#[command(mut_arg("plan", |arg| Preview::as_dry_run(arg).help("Compare each copy with the home's, and change nothing")))]
pub(crate) struct MergeArgs {
    #[command(flatten)]
    preview: Preview,
    /// Merge even if databases conflict; the volume keeps the home's
    #[arg(short, long)]
    force: bool,
    #[arg(value_name = "VOLUME")]
    volume: String,
}

pub(super) async fn run(api: &Client, args: &MergeArgs) -> Result {
    if !args.preview.plan && !args.force {
        refuse_databases(api, &args.volume).await?;
    }

    let mut errors = Vec::new();
    for plan in api.gather_volume(&args.volume, args.preview.plan).await? {
        let (name, home) = (&plan.name, &plan.home.hostname);
        if plan.sources.is_empty() {
            output::line(format!(
                "Volume {name} has data only on {home}; there is nothing to merge."
            ))?;
            continue;
        }

        let verb = if args.preview.plan {
            "Would merge"
        } else {
            "Merging"
        };
        output::line(format!("{verb} volume {name} on {home}"))?;
        for source in &plan.sources {
            let result = if args.preview.plan {
                compare(api, &plan, source)
                    .await
                    .and_then(|merged| print(source, &merged))
            } else {
                merge(api, &plan, source).await
            };
            errors.extend(result.err().map(|error| {
                CliError::message(format!(
                    "failed to merge the copy on {}: {error}\nNo file was deleted. Run the command again for volume {name}",
                    source.hostname
                ))
            }));
        }
    }
    CliError::all(errors)
}

/// Fails before any change if the merge would choose between two databases.
async fn refuse_databases(api: &Client, volume: &str) -> Result {
    for plan in api.gather_volume(volume, true).await? {
        for source in &plan.sources {
            let database = compare(api, &plan, source).await?.database;
            if !database.is_empty() {
                let (name, home, node) = (&plan.name, &plan.home.hostname, &source.hostname);
                return Err(CliError::message(format!(
                    "volume {name} has separate databases on {home} and {node}, at {database:?}; nothing was changed\n\
                     Add --force to use the database on {home} and merge the other files, or first select the other one: shoal volume home {name} {node}"
                )));
            }
        }
    }
    Ok(())
}

async fn compare(
    api: &Client,
    plan: &VolumeMergePlan,
    source: &VolumeNode,
) -> Result<VolumeMerged> {
    let archive = api
        .export_volume(&plan.name, false)
        .query("node", &source.id)
        .await?;
    send(api, plan, archive, true).await
}

async fn merge(api: &Client, plan: &VolumeMergePlan, source: &VolumeNode) -> Result {
    let (name, node) = (&plan.name, &source.hostname);
    let archive = export_when_idle(api, name, source).await?;
    let merged = send(api, plan, archive, false).await?;
    print(source, &merged)?;

    // A concurrent move may have missed the new files.
    let volume = api.swarm_volume(name).await?;
    if volume.moving.is_some() || volume.home.is_none_or(|home| home.id != plan.home.id) {
        return Err(CliError::message("the volume has moved during the merge"));
    }

    let kept = api
        .set_volume_aside(name, &source.id, &merged.digest)
        .await?
        .name;
    output::line(format!("{node}: its copy is kept as volume {kept}"))?;
    if merged.conflict_count > 0 {
        output::note(format!(
            "WARNING: {name} keeps its own version of each conflict. To get the versions of {node}: shoal volume export --output FILE {kept}"
        ));
    }

    // The next command should find the copy under its new name.
    Wait::within(&Terminal, REPORT_TIMEOUT)
        .until(async |is_late| Ok((is_late || api.swarm_volume(&kept).await.is_ok()).then_some(())))
        .await
}

/// Exports a copy once its containers have stopped, so that the archive has their last writes.
async fn export_when_idle(api: &Client, name: &str, source: &VolumeNode) -> Result<ByteStream> {
    let mut is_waiting = false;
    Wait::within(&Terminal, STOP_TIMEOUT)
        .until(async |is_late| {
            let export = api.export_volume(name, false).query("node", &source.id);
            match export.flag("idle", true).await {
                Err(error) if error.status() == Some(409) && !is_late => {}
                result => return Ok(Some(result?)),
            }

            if !std::mem::replace(&mut is_waiting, true) {
                output::line(format!(
                    "{}: waiting for the containers that use its copy to stop",
                    source.hostname
                ))?;
            }
            Ok(None)
        })
        .await
}

/// Sends a copy's archive to the home.
async fn send(
    api: &Client,
    plan: &VolumeMergePlan,
    archive: ByteStream,
    dry_run: bool,
) -> Result<VolumeMerged> {
    let archive = StreamReader::new(archive.map_err(io::Error::other));
    Ok(api
        .merge_volume(&plan.name, &plan.home.id, dry_run)
        .tar(archive)
        .await?)
}

fn print(source: &VolumeNode, merged: &VolumeMerged) -> Result {
    output::line(format!(
        "{}: new files and directories: {}, conflicts: {}",
        source.hostname, merged.added, merged.conflict_count
    ))?;
    for path in &merged.conflicts {
        // A container chooses these names, so they may have control characters.
        output::line(format!("  conflict: {}", path.escape_debug()))?;
    }
    let unlisted = merged
        .conflict_count
        .saturating_sub(merged.conflicts.len() as u64);
    if unlisted > 0 {
        output::line(format!("  and {unlisted} more"))?;
    }
    Ok(())
}
