//! `shoal backup ls`.

use clap::Args;
use jiff::Timestamp;
use shoal_api_types::{
    client::Client,
    wire::{BackupOverview, BackupRepository, StoredBackup, Time},
};
use shoal_project::text::{human, printable};

use crate::{
    error::Result,
    opts::TableFormat,
    output::{self, Columns, Row, table},
};

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    format: TableFormat,
    /// List the projects instead of the volumes and the cluster
    #[arg(long, conflicts_with = "name")]
    projects: bool,
    /// Only display names, or the IDs of one volume's backups
    #[arg(short, long)]
    quiet: bool,
    /// A volume, a project, or "_cluster"
    #[arg(value_name = "VOLUME")]
    name: Option<String>,
}

const REPOSITORIES: Columns = Columns {
    kind: "*formatter.backupRepositoryContext",
    titles: &[
        ("Name", "NAME"),
        ("Schedule", "SCHEDULE"),
        ("Size", "SIZE"),
        ("Last", "LAST BACKUP"),
        ("Next", "NEXT"),
        ("Status", "STATUS"),
        ("Error", "ERROR"),
    ],
    table: "{{.Name}}\t{{.Schedule}}\t{{.Size}}\t{{.Last}}\t{{.Next}}\t{{.Status}}",
};

const BACKUPS: Columns = Columns {
    kind: "*formatter.backupContext",
    titles: &[
        ("ID", "ID"),
        ("Time", "TIME"),
        ("Size", "SIZE"),
        ("Cluster", "CLUSTER"),
        ("Verified", "VERIFIED"),
        ("Note", "NOTE"),
    ],
    table: "{{.ID}}\t{{.Time}}\t{{.Size}}\t{{.Cluster}}\t{{.Verified}}",
};

pub(super) async fn list(api: &Client, overview: &BackupOverview, args: &ListArgs) -> Result {
    let format: &str = &args.format;
    let is_default = format.is_empty() && !args.quiet;
    if let Some(name) = &args.name {
        let backups = api
            .stored_backups(&crate::backup::resolve(overview, name))
            .await?;
        let has_notes = is_default && backups.iter().any(|backup| !note(backup).is_empty());
        let with_notes = format!("table {}\t{{{{.Note}}}}", BACKUPS.table);
        let format = if has_notes { &with_notes } else { format };
        let rows: Vec<Row> = backups.iter().map(backup_row).collect();
        return table::print(format, args.quiet, &BACKUPS, &rows);
    }

    let shown = if args.projects {
        &overview.projects
    } else {
        &overview.repositories
    };
    let rows: Vec<Row> = shown.iter().map(repository_row).collect();
    table::print(format, args.quiet, &REPOSITORIES, &rows)?;
    if !is_default {
        return Ok(());
    }

    let state = if overview.enabled {
        ""
    } else {
        " (backups are off)"
    };
    output::line(format!("\nTarget: {}{state}", overview.target))?;
    for (title, names) in [
        ("Included", &overview.included),
        ("Excluded", &overview.excluded),
    ] {
        if !names.is_empty() {
            output::line(format!(
                "{title}: {}",
                printable::one_line(&names.join(", "))
            ))?;
        }
    }
    if !args.projects && !overview.projects.is_empty() {
        output::line("Restore points: shoal backup ls --projects")?;
    }
    for repository in overview.repositories.iter().chain(&overview.projects) {
        let (name, errors) = (&repository.name, errors(repository));
        if !errors.is_empty() {
            output::line(format!("ERROR of {name}: {}", printable::one_line(&errors)))?;
        }
    }
    crate::backup::warn_of_uncovered(overview);
    Ok(())
}

fn errors(repository: &BackupRepository) -> String {
    let mut errors = vec![
        repository.error.as_str(),
        repository.repository_error.as_str(),
    ];
    errors.retain(|error| !error.is_empty());
    errors.join("; ")
}

fn repository_row(repository: &BackupRepository) -> Row {
    let now = Timestamp::now();
    let next = match (
        &repository.progress,
        repository.next_at.and_then(Time::to_jiff),
    ) {
        (Some(progress), _) if progress.total_bytes > 0 => {
            let percent = progress.bytes.saturating_mul(100) / progress.total_bytes;
            format!("{} {percent}%", progress.phase)
        }
        (Some(progress), _) => progress.phase.clone(),
        (None, Some(at)) if at <= now => "due".to_owned(),
        (None, Some(at)) => {
            format!(
                "in {}",
                human::duration(at.as_second() - now.as_second()).to_lowercase()
            )
        }
        (None, None) => String::new(),
    };

    Row::default()
        .with("Name", &repository.name)
        .with("Schedule", &repository.schedule)
        .with(
            "Size",
            repository.size.map(human::binary_size).unwrap_or_default(),
        )
        .with(
            "Last",
            human::ago(repository.last_at.and_then(Time::to_jiff), now),
        )
        .with("Next", next)
        .with("Status", &repository.status)
        .with("Error", errors(repository))
}

fn backup_row(backup: &StoredBackup) -> Row {
    let size = (backup.size > 0).then(|| human::binary_size(backup.size));
    // The time is rounded up, so that a restore to this time selects this backup.
    let time = backup.time.to_jiff();
    let time = time.and_then(|t| human::unix(t.as_second() + i64::from(t.subsec_nanosecond() > 0)));

    Row::default()
        .with("ID", human::short_id(&backup.id))
        .with("Time", time.unwrap_or_default())
        .with("Size", size.unwrap_or_default())
        .with("Cluster", human::short_id(&backup.cluster))
        .with("Verified", if backup.verified { "yes" } else { "" })
        .with("Note", note(backup))
}

fn note(backup: &StoredBackup) -> &'static str {
    match (backup.incomplete, backup.retained) {
        (true, _) => "incomplete",
        (false, true) => "before removal or replacement",
        (false, false) => "",
    }
}
