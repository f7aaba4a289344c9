//! `shoal volume snapshot …`.

use clap::Subcommand;
use shoal_api_types::wire::{SnapshotCreate, VolumeSnapshot};
use shoal_project::text::human;

use crate::{
    error::{CliError, Result},
    opts::TableFormat,
    output::{self, Columns, Row, table},
    session::{Session, for_each_name},
};

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Take a snapshot of a protected volume, and of the others that its tasks use
    Create {
        #[arg(value_name = "VOLUME")]
        volume: String,
        #[arg(value_name = "NAME")]
        name: Option<String>,
    },
    /// List the snapshots of a volume, oldest first
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        format: TableFormat,
        /// Only display snapshot names
        #[arg(short, long)]
        quiet: bool,
        #[arg(value_name = "VOLUME")]
        volume: String,
    },
    /// Remove one or more snapshots of a volume
    #[command(visible_alias = "remove")]
    Rm {
        #[arg(value_name = "VOLUME")]
        volume: String,
        #[arg(required = true, value_name = "SNAPSHOT")]
        snapshots: Vec<String>,
    },
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.snapshotContext",
    titles: &[
        ("Name", "SNAPSHOT"),
        ("Node", "NODE"),
        ("CreatedSince", "CREATED"),
        ("CreatedAt", "CREATED AT"),
    ],
    table: "{{.Name}}\t{{.Node}}\t{{.CreatedSince}}",
};

pub(super) async fn run(session: &Session, command: SnapshotCommand) -> Result {
    let api = &session.api;
    match command {
        SnapshotCommand::Create { volume, name } => {
            let request = SnapshotCreate {
                name: name.unwrap_or_default(),
                before_migration: false,
            };
            for created in api.create_volume_snapshot(&volume, &request).await? {
                if created.volume == volume {
                    output::line(created.name)?;
                } else {
                    output::note(format!(
                        "Volume {} has a snapshot of the same instant.",
                        created.volume
                    ));
                }
            }
            Ok(())
        }
        SnapshotCommand::Ls {
            format,
            quiet,
            volume,
        } => ls(session, &volume, &format, quiet).await,
        SnapshotCommand::Rm { volume, snapshots } => {
            for_each_name(&snapshots, false, |name| {
                api.remove_volume_snapshot(&volume, name)
            })
            .await
        }
    }
}

/// Fails after printing the list if it is incomplete.
async fn ls(session: &Session, volume: &str, format: &str, quiet: bool) -> Result {
    let list = session.api.volume_snapshots(volume).await?;
    let rows: Vec<Row> = list.snapshots.iter().map(row).collect();
    table::print(format, quiet, &COLUMNS, &rows)?;

    if list.errors.is_empty() {
        return Ok(());
    }
    Err(CliError::message(format!(
        "the list may be incomplete: {}",
        list.errors.join("; ")
    )))
}

fn row(snapshot: &VolumeSnapshot) -> Row {
    let age = human::ago(snapshot.created.to_jiff(), jiff::Timestamp::now());
    Row::default()
        .with("Name", &snapshot.name)
        .with("Node", &snapshot.node.hostname)
        .with("CreatedSince", age)
        .with("CreatedAt", human::utc(snapshot.created))
}
