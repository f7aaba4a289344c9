//! `shoal volume …`.

pub(crate) mod archive;
pub(crate) mod arrival;
pub(crate) mod cluster;
pub(crate) mod failover;
mod merge;
mod remove;
pub(crate) mod restore;
mod snapshot;
pub(crate) use clap::{Args, Subcommand};
use shoal_api_types::wire::{Volume, VolumeCreate};
use shoal_project::text::human;

use crate::{
    error::{CliError, Result},
    inspect,
    opts::{self, ListArgs, ObjectFormat, list},
    output::{self, Columns, Row, table},
    prune::PruneFlags,
    service::node_id,
    session::{Session, for_each_name},
};

#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Create a volume
    Create(CreateArgs),
    /// Write a volume's files to a tar archive
    Export(archive::ExportArgs),
    /// Continue on a volume's replica after losing its home
    Failover(failover::FailoverArgs),
    /// Declare the copy on a node to be the volume's current data
    Home {
        #[arg(value_name = "VOLUME")]
        volume: String,
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// Fill a new or empty volume from a tar archive
    Import(archive::ImportArgs),
    /// Display detailed information on one or more volumes
    Inspect {
        #[command(flatten)]
        format: ObjectFormat,
        #[arg(required = true, value_name = "VOLUME")]
        volumes: Vec<String>,
    },
    /// List volumes
    #[command(visible_alias = "list", mut_arg("quiet", |arg| arg.help("Only display volume names")))]
    Ls {
        /// List the named volumes of all nodes, with their homes
        #[arg(long)]
        cluster: bool,
        #[command(flatten)]
        args: ListArgs,
    },
    /// Combine the copies of a split volume on one node, and gather its tasks there
    Merge(merge::MergeArgs),
    /// Move a volume, and the tasks that use it, to another node
    Move(cluster::MoveArgs),
    /// Remove unused local volumes
    Prune {
        /// Remove all unused volumes, not just anonymous ones
        #[arg(short, long)]
        all: bool,
        #[command(flatten)]
        flags: PruneFlags,
    },
    /// Let the tasks of a volume start without its data; no data is deleted
    Release {
        #[arg(required = true, value_name = "VOLUME")]
        volumes: Vec<String>,
    },
    /// Restore a volume from a snapshot or a backup, and keep its current data as a snapshot
    Restore(restore::RestoreArgs),
    /// Remove one or more volumes
    #[command(visible_alias = "remove")]
    Rm {
        /// Force the removal of one or more volumes
        #[arg(short, long)]
        force: bool,
        #[arg(required = true, value_name = "VOLUME")]
        volumes: Vec<String>,
    },
    /// Manage the snapshots of a volume
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Specify volume driver name
    #[arg(short, long, value_name = "string", default_value = "local")]
    driver: String,
    /// Set metadata for a volume
    #[arg(long, value_name = "list", value_parser = list::label)]
    label: Vec<String>,
    /// Specify volume name
    #[arg(long = "name", value_name = "string", default_value = "", hide = true)]
    flag_name: String,
    /// Set driver specific options
    #[arg(short, long, value_name = "map")]
    opt: Vec<String>,
    #[arg(value_name = "VOLUME")]
    name: Option<String>,
}

pub(crate) async fn run(session: &Session, command: VolumeCommand) -> Result {
    let api = &session.api;
    match command {
        VolumeCommand::Create(args) => {
            if args.name.is_some() && !args.flag_name.is_empty() {
                return Err(CliError::message(
                    "conflicting options: cannot specify a volume-name through both --name and as a positional arg",
                ));
            }
            let request = VolumeCreate {
                name: args.name.unwrap_or(args.flag_name),
                driver: args.driver,
                options: list::pairs(&args.opt),
                labels: list::pairs(&args.label),
                cluster: None,
            };
            if request
                .labels
                .keys()
                .any(|key| shoal_types::spec::Protect::is_label(key))
            {
                output::note(
                    "WARNING: shoal.protect has no effect here. Set it as a volume-label of a service's mount.",
                );
            }
            output::line(api.create_volume(&request).await?.name)
        }
        VolumeCommand::Export(args) => archive::export(session, &args).await,
        VolumeCommand::Failover(args) => Box::pin(failover::run(session, &args)).await,
        VolumeCommand::Import(args) => archive::import(session, &args).await,
        VolumeCommand::Inspect { format, volumes } => {
            inspect::print(&volumes, &format, |volume| api.volume(volume)).await
        }
        VolumeCommand::Ls {
            cluster: true,
            args,
        } => cluster::ls(session, &args).await,
        VolumeCommand::Ls { args, .. } => {
            ls(session, &args).await?;
            if !args.quiet && args.format.is_empty() {
                let advice = "For all nodes, see: shoal volume ls --cluster";
                crate::one_node::note(api, "the volumes", advice).await;
            }
            Ok(())
        }
        VolumeCommand::Merge(args) => Box::pin(merge::run(api, &args)).await,
        VolumeCommand::Restore(args) => Box::pin(restore::run(session, &args)).await,
        VolumeCommand::Snapshot(command) => Box::pin(snapshot::run(session, command)).await,
        VolumeCommand::Move(args) => cluster::start_move(session, &args).await,
        VolumeCommand::Home { volume, node } => {
            let node = node_id(api, &node).await?;
            api.set_volume_home(&volume, &node).await?;
            output::line(volume)
        }
        VolumeCommand::Release { volumes } => {
            for_each_name(&volumes, false, |volume| api.release_volume(volume)).await
        }
        VolumeCommand::Prune { all, flags } => {
            output::reclaimed(prune(session, all, &flags).await?)
        }
        VolumeCommand::Rm { force, volumes } => Box::pin(remove::run(api, &volumes, force)).await,
    }
}

/// Removes and lists the unused volumes. Returns the number of bytes freed.
pub(crate) async fn prune(session: &Session, all: bool, flags: &PruneFlags) -> Result<u64> {
    let which = if all { "all" } else { "anonymous" };
    flags.confirm(&format!(
        "{which} local volumes not used by at least one container"
    ))?;
    let mut filters = flags.filters();
    if all {
        filters.add("all", "true");
    }
    let report = session.api.prune_volumes(&filters).await?;
    output::deleted("Volumes", report.deleted)?;
    Ok(report.reclaimed)
}

pub(crate) const COLUMNS: Columns = Columns {
    kind: "*formatter.volumeContext",
    titles: &[
        ("Name", "VOLUME NAME"),
        ("Driver", "DRIVER"),
        ("Scope", "SCOPE"),
        ("Availability", "AVAILABILITY"),
        ("Mountpoint", "MOUNTPOINT"),
        ("Labels", "LABELS"),
        ("Links", "LINKS"),
        ("Size", "SIZE"),
        ("Group", "GROUP"),
        ("Status", "STATUS"),
    ],
    table: "{{.Driver}}\t{{.Name}}",
};

async fn ls(session: &Session, args: &ListArgs) -> Result {
    let filters = opts::filters(&args.filter);
    let list = session.api.volumes(&filters).await?;
    output::warnings(list.warnings);
    let mut volumes = list.volumes;
    volumes.sort_by(|a, b| human::natural(&a.name, &b.name));
    let rows: Vec<Row> = volumes.iter().map(row).collect();
    let format = session.list_format(args, "volumesFormat");
    table::print(&format, args.quiet, &COLUMNS, &rows)
}

pub(crate) fn row(volume: &Volume) -> Row {
    // Only `system df` requests the usage.
    let (links, size) = volume
        .usage
        .as_ref()
        .map_or((-1, -1), |usage| (usage.ref_count, usage.size));
    Row::default()
        .with("Name", &volume.name)
        .with("Driver", &volume.driver)
        .with("Scope", &volume.scope)
        .with("Availability", "N/A")
        .with("Mountpoint", &volume.mountpoint)
        .with("Links", human::if_known(links, |links| links.to_string()))
        .with("Size", human::if_known(size, |size| human::size(size, 3)))
        .with("Group", "N/A")
        .with("Status", "N/A")
        .with_labels(&volume.labels)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{json::typed, output::table};

    #[test]
    fn the_table_is_docker_s() {
        let volume = json!({"Name": "data", "Driver": "local", "Scope": "local"});
        assert_eq!(
            table::render("", false, &COLUMNS, &[row(&typed(volume))]).unwrap(),
            "DRIVER    VOLUME NAME\nlocal     data\n"
        );
    }
}
