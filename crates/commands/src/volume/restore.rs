//! `shoal volume restore`.

use clap::Args;
use jiff::Timestamp;
use shoal_api_types::{
    client::Client,
    wire::{RestorePlan, RestoreRequest},
};
use shoal_project::{
    model::event::{Fraction, ProgressLines as _},
    ops::volumes::check_restore,
    run::wait::Wait,
    text::human,
};
use shoal_types::wire::SnapshotKind;

use crate::{
    error::{CliError, Result},
    opts::{Preview, hazards::SafetyArgs},
    output::{self, Terminal, progress::Board},
    service::node_id,
    session::Session,
    time::{Clock, TimeError, TypedTime, display_zone},
};

#[derive(Debug, Args)]
#[command(mut_arg("plan", |arg| Preview::as_dry_run(arg).help("Show what would be restored, and change nothing")))]
pub(crate) struct RestoreArgs {
    /// Restore into a new volume with this name
    #[arg(long = "as", value_name = "string", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    target: Option<String>,
    /// Cancel the restore that is in progress
    #[arg(long, conflicts_with_all = ["from", "target", "node", "plan"])]
    cancel: bool,
    #[command(flatten)]
    safety: SafetyArgs,
    /// Exit without waiting for the restore and its services
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    preview: Preview,
    /// A snapshot, a backup ID, "latest" for the newest backup, or a time (e.g. "2026-01-02T13:23" or "2h")
    #[arg(long, value_name = "string", required_unless_present = "cancel")]
    from: Option<String>,
    /// The node for a volume that is new or has lost its home
    #[arg(long, value_name = "string")]
    node: Option<String>,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Allow --as to replace the data of an existing volume
    #[arg(long, requires = "target")]
    replace: bool,
    #[arg(value_name = "VOLUME")]
    volume: String,
}

/// Fails unless the data is in place, and its services work. The restore continues if the command is interrupted.
pub(super) async fn run(session: &Session, args: &RestoreArgs) -> Result {
    let api = &session.api;
    if args.cancel {
        api.cancel_restore(&args.volume).await?;
        return output::line(&args.volume);
    }

    let from = args.from.clone().unwrap_or_default();
    let invalid = |error| CliError::message(format!("invalid value for --from: {error}"));
    let time = as_time(&from, &Clock::system()).map_err(invalid)?;
    let request = RestoreRequest {
        at: time
            .as_ref()
            .map(TypedTime::to_wire)
            .transpose()
            .map_err(invalid)?,
        from,
        target: args.target.clone().unwrap_or_default(),
        replace: args.replace,
        node: match &args.node {
            Some(node) => node_id(api, node).await?,
            None => String::new(),
        },
    };
    let earlier = api
        .swarm_volume(args.target.as_ref().unwrap_or(&args.volume))
        .await;
    let earlier_home = earlier.ok().and_then(|volume| volume.home);
    let plan = api
        .restore_volume(&args.volume, &request, args.preview.plan)
        .await?;
    if args.preview.plan || !args.quiet {
        if let Some(time) = time.filter(|_| plan.snapshot != request.from) {
            output::note(format!("--from is {time}"));
        }
        describe(&plan, args.preview.plan)?;
    }
    if args.preview.plan || args.detach {
        return Ok(());
    }

    wait(api, &plan, args.quiet).await?;
    match earlier_home.filter(|home| home.id != plan.node.id) {
        _ if args.quiet => {}
        // The snapshot would only have an outdated copy from an earlier move.
        Some(home) => output::line(format!("Any later writes are only on {}", home.hostname))?,
        None => name_replaced_data(api, &plan).await?,
    }

    let (cx, consent) = (session.engine(), args.safety.consent());
    let checked = Box::pin(check_restore(&cx, &plan, &consent, args.quiet)).await;
    checked.map_err(|error| error.wrap(format!("{} was restored, but ", plan.volume), ""))
}

/// Parses a date or an age. Digits alone are part of a backup's ID, so a wrong ID is an error.
fn as_time(text: &str, clock: &Clock) -> Result<Option<TypedTime>, TimeError> {
    // The same holds for generated snapshot names, which start with a date without hyphens.
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    if digits > 4 || text.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
        return Ok(None);
    }

    match clock.parse(text) {
        Err(TimeError::Syntax(_)) => Ok(None),
        time => time.map(Some),
    }
}

fn describe(plan: &RestorePlan, is_dry_run: bool) -> Result {
    let source = match plan.backup.as_str() {
        "" => format!("snapshot {}", plan.snapshot),
        id => format!("backup {}", human::short_id(id)),
    };
    let taken = plan
        .created
        .to_jiff()
        .unwrap_or_default()
        .to_zoned(display_zone());
    output::line(format!(
        "{} {} on {} from {source}, taken {} ({})",
        if is_dry_run {
            "Would restore"
        } else {
            "Restoring"
        },
        plan.volume,
        plan.node.hostname,
        human::ago(plan.created.to_jiff(), Timestamp::now()).to_lowercase(),
        taken.strftime("%F %T %:z")
    ))?;

    if !plan.host_path.is_empty() {
        output::line(format!(
            "Host directory whose files are all replaced: {}",
            plan.host_path
        ))?;
    }
    for (title, names) in [
        ("Services that restart", &plan.services),
        (
            "Their other volumes, which keep their current data",
            &plan.other_volumes,
        ),
    ] {
        if !names.is_empty() {
            output::line(format!("{title}: {}", names.join(", ")))?;
        }
    }
    Ok(())
}

pub(crate) async fn wait(api: &Client, plan: &RestorePlan, quiet: bool) -> Result {
    let (name, mut board) = (plan.volume.as_str(), Board::new(quiet));
    Wait::unlimited(&Terminal).until(async |_| {
        let status = api.restore_status(name).await?;
        if status.epoch != plan.epoch {
            return Err(CliError::message(format!(
                "the result is unknown, because another restore or conversion of volume {name} has started"
            )));
        }

        match (status.phase.as_str(), status.error.as_str()) {
            ("", "") => return Ok(Some(())),
            ("", error) => {
                return Err(CliError::message(format!(
                    "failed to restore volume {name}: {error}"
                )));
            }
            (phase, "") => {
                let fraction = (status.total_bytes > 0).then_some(Fraction {
                    current: status.bytes,
                    total: status.total_bytes,
                    counts: true,
                });
                board.show(name, phase, fraction)?;
            }
            (_, error) => {
                return Err(CliError::message(format!(
                    "the restore of volume {name} is unfinished: {error}"
                )));
            }
        }
        Ok(None)
    }).await?;
    board.show(name, "restored", None)?;
    board.finish();
    Ok(())
}

async fn name_replaced_data(api: &Client, plan: &RestorePlan) -> Result {
    // The restore has succeeded even if this request fails.
    let listed = api.volume_snapshots(&plan.volume).await.unwrap_or_default();
    let kept = format!("{}{}", SnapshotKind::Restore.prefix(), plan.epoch);
    if listed
        .snapshots
        .iter()
        .any(|snapshot| snapshot.name == kept)
    {
        output::line(format!("The previous data is in the snapshot {kept}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_snapshot_names_are_not_times() {
        let now = Timestamp::from_second(10_000).unwrap();
        let clock = Clock {
            now,
            zone: Err("unknown".to_owned()),
        };
        let seconds = |text| Some(as_time(text, &clock).unwrap()?.at.timestamp().as_second());
        assert!(as_time("2026-01-02 13:23", &clock).is_err());
        assert_eq!(seconds("2h"), Some(2800));
        assert_eq!(seconds("1970-01-01T00:01:00Z"), Some(60));
        for text in [
            "",
            "0",
            "1.2",
            "20260102",
            "20260102T132300Z",
            "12ab34cd",
            "latest",
            "2026-01-02-upgrade",
        ] {
            assert_eq!(seconds(text), None, "{text}");
        }
    }
}
