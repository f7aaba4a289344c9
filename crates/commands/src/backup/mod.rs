//! `shoal backup`: scheduled backups of the volumes and of the cluster.

pub(crate) mod credentials;
mod init;
mod list;
mod rules;
mod run;
pub(crate) mod ssh_keys;

use std::time::Duration;

use clap::{Args, Subcommand};
use shoal_api_types::{
    client::Client,
    wire::{BackupOverview, BackupRemoval},
};
use shoal_project::{
    run::{retry::retry, wait::Wait},
    text::{human, printable},
};
use shoal_types::object::PROJECT_BACKUP;

use crate::{
    error::{CliError, Result},
    opts::Confirmation,
    output::{
        self, Terminal,
        progress::{self, Board},
    },
    session::Session,
};

const VERIFY_ATTEMPTS: u32 = 5;
const ELECTION_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Leave data out of the backups, and stop reporting that it has none
    Exclude(rules::RuleArgs),
    /// Back up a host directory, a preview, or data that was excluded
    Include(rules::RuleArgs),
    /// Turn on backups of all volumes and of the cluster, or change their settings
    Init(init::InitArgs),
    /// Show the state of all backups, or list the backups of one volume or project
    #[command(visible_alias = "list")]
    Ls(list::ListArgs),
    /// Stop taking backups and keep the existing ones, or decline to set them up
    Off,
    /// Remove backups from the target
    #[command(visible_alias = "remove")]
    Rm(RemoveArgs),
    /// Take backups now
    Run(run::RunArgs),
    /// Test backups by restoring them into temporary directories
    Verify(VerifyArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Remove all backups of the volume
    #[arg(short, long, conflicts_with = "ids")]
    all: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    /// The same as --yes
    #[arg(short, long)]
    force: bool,
    #[arg(value_name = "VOLUME")]
    name: String,
    #[arg(value_name = "BACKUP", required_unless_present = "all")]
    ids: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// Also read the data of all older backups
    #[arg(long)]
    all_data: bool,
    /// ID of the backup (default: the newest)
    #[arg(long, value_name = "string", requires = "names")]
    id: Option<String>,
    /// Also run the service's image and health check on the restored data, without a network
    #[arg(long)]
    start: bool,
    /// Volumes or projects. The default is the cluster and all volumes
    #[arg(value_name = "VOLUME")]
    names: Vec<String>,
}

pub(crate) async fn run(session: &Session, command: BackupCommand) -> Result {
    let api = &session.api;
    let overview = api.backup_overview().await?;
    match command {
        BackupCommand::Exclude(args) => rules::set(api, args, false).await,
        BackupCommand::Include(args) => rules::set(api, args, true).await,
        BackupCommand::Init(args) => init::init(api, &args).await,
        BackupCommand::Off if overview.target.is_empty() => {
            api.disable_backups().await?;
            output::line("Backups are declined. To turn them on later, run \"shoal backup init\".")
        }
        _ if overview.target.is_empty() => Err(CliError::message(
            "the cluster has no backup target: run \"shoal backup init\"",
        )),
        BackupCommand::Ls(args) => list::list(api, &overview, &args).await,
        BackupCommand::Off => {
            api.disable_backups().await?;
            let target = overview.target;
            output::line(format!(
                "Backups are off. The existing ones remain in {target}."
            ))
        }
        BackupCommand::Rm(args) => remove(api, &overview, args).await,
        BackupCommand::Run(args) => run::run(api, &overview, args).await,
        BackupCommand::Verify(args) => verify(api, overview, args).await,
    }
}

/// Returns the repository that `name` selects. A volume takes precedence over a project.
fn resolve(overview: &BackupOverview, name: &str) -> String {
    let project = format!("{PROJECT_BACKUP}{name}");
    let mut all = overview.repositories.iter().chain(&overview.projects);
    let found = all.find(|own| own.name == name || own.name == project);
    found.map_or(name, |own| &own.name).to_owned()
}

/// Prints a result. Scripts expect only volumes and the cluster on the standard output, so a
/// project appears there only if the user has named it.
fn report(name: &str, named: &[String], line: &str) -> Result {
    match name.strip_prefix(PROJECT_BACKUP) {
        Some(stack) if !named.iter().any(|own| own == name || own == stack) => {
            output::note(line);
            Ok(())
        }
        _ => output::line(line),
    }
}

async fn remove(api: &Client, overview: &BackupOverview, args: RemoveArgs) -> Result {
    let RemoveArgs {
        all,
        confirmation,
        force,
        name,
        ids,
    } = args;
    let name = resolve(overview, &name);
    if all && !force {
        confirmation.ask(
            &format!("Remove all backups of {name}?"),
            "No backups were removed",
        )?;
    }

    // One request sees only the newest few thousand backups.
    let which = BackupRemoval { ids, all };
    loop {
        let removed = api.remove_backups(&name, &which).await?;
        removed
            .iter()
            .try_for_each(|id| output::line(human::short_id(id)))?;
        if !all || removed.len() < 1000 {
            return Ok(());
        }
    }
}

async fn verify(api: &Client, overview: BackupOverview, args: VerifyArgs) -> Result {
    let mut names: Vec<_> = args
        .names
        .iter()
        .map(|name| resolve(&overview, name))
        .collect();
    if names.is_empty() {
        warn_of_uncovered(&overview);
        let scheduled = overview
            .repositories
            .into_iter()
            .filter(|r| r.schedule != "off");
        names = scheduled.map(|repository| repository.name).collect();
    }

    let mut errors = Vec::new();
    for name in &names {
        match verify_one(api, name, &args).await {
            Ok(proof) => output::line(format!("{name}: {proof}"))?,
            Err(error) => errors.push(error),
        }
    }
    CliError::all(errors)
}

/// Returns what was proved. A verification changes no data, so it is repeated after an election.
async fn verify_one(api: &Client, name: &str, args: &VerifyArgs) -> Result<String> {
    let mut attempts = 0;
    Wait::unlimited(&Terminal)
        .every(ELECTION_DELAY)
        .until(async |_| {
            let attempt = async |_| {
                let call = api
                    .verify_backup(name)
                    .query("id", args.id.as_deref().unwrap_or_default())
                    .flag("start", args.start)
                    .flag("all-data", args.all_data);
                progress::stream(call, Board::on_stderr(false)).await
            };
            if let serde_json::Value::String(proof) = retry(&Terminal, attempt).await? {
                return Ok(Some(proof));
            }

            attempts += 1;
            if attempts < VERIFY_ATTEMPTS {
                return Ok(None);
            }
            Err(CliError::message(format!(
                "the verification of {name} was interrupted: run the command again"
            )))
        })
        .await
}

fn warn_of_uncovered(overview: &BackupOverview) {
    for reason in &overview.uncovered {
        output::note(format!(
            "WARNING: not backed up: {}",
            printable::one_line(reason)
        ));
    }
}
