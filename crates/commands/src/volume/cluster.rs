//! `shoal volume ls --cluster` and `shoal volume move`.

use clap::Args;
use shoal_api_types::wire::{SwarmVolume, VolumeCopy};
use shoal_project::{model::event::ProgressLines as _, run::wait::Wait, text::human};

use crate::{
    error::{CliError, Result},
    opts::{self, ListArgs},
    output::{self, Columns, Row, Terminal, progress::Board, table},
    service::node_id,
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct MoveArgs {
    #[command(flatten)]
    safety: opts::hazards::SafetyArgs,
    #[command(flatten)]
    confirmation: opts::Confirmation,
    /// Exit without waiting for the move and its tasks, and do not move back if they fail
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    #[arg(value_name = "VOLUME")]
    volume: String,
    #[arg(value_name = "NODE")]
    node: String,
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.volumeContext",
    titles: &[
        ("Name", "VOLUME NAME"),
        ("Home", "HOME"),
        ("Status", "STATUS"),
        ("Services", "SERVICES"),
        ("Copies", "COPIES"),
        ("Size", "SIZE"),
        ("Lag", "LAG"),
        ("LastBackup", "LAST BACKUP"),
        ("Error", "ERROR"),
    ],
    table: "{{.Name}}\t{{.Home}}\t{{.Status}}\t{{.Services}}\t{{.Copies}}\t{{.Error}}",
};

/// The table for a cluster that protects or backs up a volume.
const PROTECTED_COLUMNS: Columns = Columns {
    table: "{{.Name}}\t{{.Home}}\t{{.Status}}\t{{.Services}}\t{{.Copies}}\t{{.Size}}\t{{.Lag}}\t\
            {{.LastBackup}}\t{{.Error}}",
    ..COLUMNS
};

pub(super) async fn ls(session: &Session, args: &ListArgs) -> Result {
    let mut volumes = session
        .api
        .swarm_volumes(&opts::filters(&args.filter))
        .await?;
    volumes.sort_by(|a, b| human::natural(&a.name, &b.name));
    let rows: Vec<Row> = volumes.iter().map(row).collect();

    let is_plain = volumes.iter().all(|volume| {
        volume.size.is_none() && volume.replicas.is_empty() && volume.backup_state.is_empty()
    });
    let columns = if is_plain { COLUMNS } else { PROTECTED_COLUMNS };
    table::print(&args.format, args.quiet, &columns, &rows)
}

fn row(volume: &SwarmVolume) -> Row {
    let describe = |copy: &VolumeCopy| match copy.kind.as_str() {
        "" | "current" => copy.node.hostname.clone(),
        kind => format!("{} ({kind})", copy.node.hostname),
    };
    let mut nodes: Vec<String> = volume.copies.iter().map(describe).collect();
    nodes.sort_by(|a, b| human::natural(a, b));

    let (mut lags, mut error) = (Vec::new(), &volume.move_error);
    for replica in volume.active_replicas() {
        nodes.push(format!("{} (replica)", replica.node.hostname));
        lags.push(replica.lag_text());
        if error.is_empty() {
            error = &replica.error;
        }
    }

    let size = volume.size.map(human::binary_size);
    Row::default()
        .with("Name", &volume.name)
        .with(
            "Home",
            volume
                .home
                .as_ref()
                .map_or("", |home| home.hostname.as_str()),
        )
        .with("Status", status(volume))
        .with("Services", volume.services.join(","))
        .with("Copies", nodes.join(", "))
        .with("Size", size.unwrap_or_default())
        .with("Lag", lags.join(", "))
        .with("LastBackup", last_backup(volume))
        .with("Error", error)
}

fn last_backup(volume: &SwarmVolume) -> String {
    let Some(time) = volume.last_backup else {
        return volume.backup_state.clone();
    };
    let ago = human::ago(time.to_jiff(), jiff::Timestamp::now());
    match volume.backup_state.as_str() {
        "current" => ago,
        state => format!("{ago} ({state})"),
    }
}

fn status(volume: &SwarmVolume) -> String {
    match &volume.moving {
        Some(moving) => format!("moving to {} ({})", moving.to.hostname, moving.phase),
        None => volume.status.to_string(),
    }
}

/// Fails unless the volume arrives and its tasks run. The move continues if the command is interrupted.
pub(super) async fn start_move(session: &Session, args: &MoveArgs) -> Result {
    let (api, name) = (&session.api, &args.volume);
    let target = api.node(&node_id(api, &args.node).await?).await?.id;
    if args.detach {
        api.move_volume(name, &target).await?;
        return output::line(name);
    }
    let consent = (&args.safety.consent(), args.confirmation.on_loss());
    let target = (target.as_str(), args.node.as_str());
    Box::pin(super::arrival::move_volume(
        session,
        name,
        target,
        &[],
        consent,
        args.quiet,
    ))
    .await
}

/// Waits until the volume is on the node with this ID and name.
pub(super) async fn wait_for_move(
    session: &Session,
    name: &str,
    (target, node): (&str, &str),
    is_quiet: bool,
) -> Result {
    let (api, mut board) = (&session.api, Board::new(is_quiet));
    let volume = Wait::unlimited(&Terminal)
        .until(async |_| {
            let volume = api.swarm_volume(name).await?;
            if volume
                .moving
                .as_ref()
                .is_none_or(|moving| moving.to.id != target)
            {
                return Ok(Some(volume));
            }
            board.show(name, &status(&volume), None)?;
            Ok(None)
        })
        .await?;
    if let Some(home) = volume.home.filter(|home| home.id == target) {
        if !volume.replicas.is_empty() {
            crate::volume::failover::wait_for_promotion(session, name, target).await?;
        }
        return board.show(name, &format!("moved to {}", home.hostname), None);
    }
    let reason = match volume.move_error.as_str() {
        "" => "the move was cancelled",
        error => error,
    };
    Err(CliError::message(format!(
        "failed to move volume {name} to {node}: {reason}"
    )))
}
