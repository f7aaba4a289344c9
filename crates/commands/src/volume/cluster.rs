//! `shoal volume ls --cluster` and `shoal volume move`.

use clap::Args;
use shoal_api_types::wire::{SwarmVolume, VolumeCopy};

use crate::{
    error::{CliError, Result},
    opts::{self, ListArgs},
    output::{
        self, Columns, Row, human,
        progress::{Board, POLL},
        table,
    },
    service::node_id,
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct MoveArgs {
    /// Exit without waiting for the move to finish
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
        ("Error", "ERROR"),
    ],
    table: "{{.Name}}\t{{.Home}}\t{{.Status}}\t{{.Services}}\t{{.Copies}}\t{{.Error}}",
};

pub(super) async fn ls(session: &Session, args: &ListArgs) -> Result {
    let mut volumes = session
        .api
        .swarm_volumes(&opts::filters(&args.filter))
        .await?;
    volumes.sort_by(|a, b| human::natural(&a.name, &b.name));
    let rows: Vec<Row> = volumes.iter().map(row).collect();
    let format: &str = if args.quiet && args.format.is_empty() {
        "{{.Name}}"
    } else {
        &args.format
    };
    table::print(format, args.quiet, &COLUMNS, &rows)
}

fn row(volume: &SwarmVolume) -> Row {
    let describe = |copy: &VolumeCopy| match copy.kind.as_str() {
        "" | "current" => copy.node.hostname.clone(),
        kind => format!("{} ({kind})", copy.node.hostname),
    };
    let mut nodes: Vec<String> = volume.copies.iter().map(describe).collect();
    nodes.sort_by(|a, b| human::natural(a, b));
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
        .with("Error", &volume.move_error)
}

fn status(volume: &SwarmVolume) -> String {
    match &volume.moving {
        Some(moving) => format!("moving to {} ({})", moving.to.hostname, moving.phase),
        None => volume.status.to_string(),
    }
}

/// Fails unless the volume arrives. The move continues if the command is interrupted.
pub(super) async fn start_move(session: &Session, args: &MoveArgs) -> Result {
    let (api, name) = (&session.api, &args.volume);
    let target = api.node(&node_id(api, &args.node).await?).await?.id;
    api.move_volume(name, &target).await?;
    if args.detach {
        return output::line(name);
    }
    let mut board = Board::new(args.quiet);
    let volume = loop {
        let volume = api.swarm_volume(name).await?;
        if volume
            .moving
            .as_ref()
            .is_none_or(|moving| moving.to.id != target)
        {
            break volume;
        }
        board.show(name, &status(&volume), None)?;
        tokio::time::sleep(POLL).await;
    };
    if let Some(home) = volume.home.filter(|home| home.id == target) {
        return board.show(name, &format!("moved to {}", home.hostname), None);
    }
    let reason = match volume.move_error.as_str() {
        "" => "the move was cancelled",
        error => error,
    };
    Err(CliError::message(format!(
        "failed to move volume {name} to {}: {reason}",
        args.node
    )))
}
