//! `shoal backup init`. The key is on the user's disk before any repository depends on it.

use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use clap::Args;
use shoal_api_types::{
    client::Client,
    wire::{BackupOverview, BackupSetup},
};
use shoal_project::text::human;
use shoal_types::{
    object::{RecoveryFile, Sensitive},
    wire::backup::{Location, Target},
};

use super::ssh_keys;
use crate::{
    error::{CliError, Result},
    input_files,
    opts::Confirmation,
    output::{self, Columns, Row, table},
    platform,
    session::retried,
};

/// A directory with one of these files may be copied into an image.
const PROJECT_FILES: [&str; 6] = [
    "Dockerfile",
    "Containerfile",
    "compose.yaml",
    "compose.yml",
    "docker-compose.yaml",
    "docker-compose.yml",
];

#[derive(Debug, Args)]
#[command(mut_arg("yes", |arg| arg.help("Do not prompt for confirmation, even if the target has backups of another cluster")))]
pub(crate) struct InitArgs {
    /// File with the CA certificates of an S3 or REST server
    #[arg(long, value_name = "string")]
    cacert: Option<PathBuf>,
    /// Public key of the SFTP server, as "TYPE BASE64" (default: the keys that it presents)
    #[arg(long, value_name = "list")]
    host_key: Vec<String>,
    /// Backups to keep, or "all" (default "24 hourly, 7 daily, 4 weekly, 6 monthly")
    #[arg(long, value_name = "string")]
    keep: Option<String>,
    /// File for the address, the credentials and the key. An existing file keeps its key
    #[arg(long, value_name = "string")]
    recovery_file: PathBuf,
    /// File with the private key for an SFTP server
    #[arg(long, value_name = "string")]
    ssh_key: Option<PathBuf>,
    #[command(flatten)]
    confirmation: Confirmation,
    #[arg(
        value_name = "TARGET",
        help = "s3:https://HOST/BUCKET, sftp:USER@HOST:/PATH, sftp://USER@HOST:PORT/DIR, \
                rest:https://HOST/PATH or a directory on the nodes (default: the target in the recovery file)"
    )]
    target: Option<String>,
}

const PAUSE: &str = "under 1s per 200,000 files, plus 1s per GiB of busy files";

const COLUMNS: Columns = Columns {
    kind: "*formatter.backupPreviewContext",
    titles: &[
        ("Name", "NAME"),
        ("Schedule", "SCHEDULE"),
        ("Pause", "EXPECTED PAUSE"),
        ("Space", "TEMPORARY SPACE"),
    ],
    table: "{{.Name}}\t{{.Schedule}}\t{{.Pause}}\t{{.Space}}",
};

pub(super) async fn init(api: &Client, args: &InitArgs) -> Result {
    let path = args.recovery_file.as_path();
    let existing = read_existing(path)?;
    check_outside_projects(path)?;
    let mut file = with_address(existing.clone(), args)?;
    add_credentials(&mut file.target, args)?;
    file.validate().map_err(CliError::message)?;

    let preview = api.prepare_backups(&setup(&file, args)).await?;
    if preview.has_other_cluster && !args.confirmation.yes {
        return Err(CliError::message(
            "the target has the backups of another cluster: bring it back with \"shoal recover\". \
             With --yes, this cluster's backups become the newest ones instead",
        ));
    }
    if file.target.host_keys.is_empty() {
        for key in &preview.host_keys {
            output::line(format!("Pinning the SFTP server's host key {key}"))?;
        }
        file.target.host_keys = preview.host_keys;
    }
    print_preview(&preview.overview)?;
    if args.confirmation.is_interactive() {
        args.confirmation.ask(
            "Turn on these backups?",
            "The backup settings were not changed",
        )?;
    }

    if existing.is_none() {
        create(path, &file)?;
    }
    let name = path.display();
    let request = setup(&file, args);
    let enabled = retried(|| api.enable_backups(&request)).await;
    let enabled = enabled
        .map_err(|error| error.wrap("", format!("\nKeep {name}, and run the command again.")))?;
    // Working credentials are replaced only by ones that every node has tested.
    if existing.is_some_and(|existing| existing != file) {
        let note = "the cluster has the new settings, but the recovery file was not updated: ";
        replace(path, &file).map_err(|error| error.wrap(note, ""))?;
    }

    for node in enabled.untested_nodes {
        output::note(format!(
            "WARNING: node {node} is down, so it has not tested the target"
        ));
    }
    output::line(format!(
        "Backups to {} are on, and start in a minute.\nStore {name} outside the cluster, like a \
         password. Without it, nobody can read the backups.",
        file.target
    ))
}

/// Reads the recovery file, if it exists.
fn read_existing(path: &Path) -> Result<Option<RecoveryFile>> {
    if path.symlink_metadata().is_err() {
        return Ok(None);
    }

    let parsed = RecoveryFile::parse(input_files::read_file(path)?.as_bytes());
    parsed
        .map(Some)
        .map_err(|why| CliError::message(format!("{}: {why}", path.display())))
}

fn check_outside_projects(path: &Path) -> Result {
    let name = path.display();
    let directory = fs::canonicalize(parent(path)).map_err(CliError::path(parent(path)))?;
    let mut candidates = directory
        .ancestors()
        .flat_map(|d| PROJECT_FILES.map(|file| d.join(file)));
    match candidates.find(|candidate| candidate.is_file()) {
        Some(found) => Err(CliError::message(format!(
            "invalid --recovery-file: {name} is inside the build context of {}, so it could end up \
             in an image. Choose a path outside the project",
            found.display()
        ))),
        None => Ok(()),
    }
}

/// Recognises `sftp:USER@HOST:23/DIR`, whose syntax has no port.
fn has_port_as_path(address: &str) -> bool {
    let login = address
        .strip_prefix("sftp:")
        .filter(|rest| !rest.starts_with("//"));
    let first = login.and_then(|login| login.split_once(':')?.1.split('/').next());
    first.is_some_and(|first| first.parse::<u16>().is_ok())
}

/// Returns the existing file, or a new one with a new key.
fn with_address(existing: Option<RecoveryFile>, args: &InitArgs) -> Result<RecoveryFile> {
    let name = args.recovery_file.display();
    let address = args.target.as_deref().map(|a| a.trim_end_matches('/'));
    match (existing, address) {
        (Some(file), Some(address)) if file.target.address != address => {
            Err(CliError::message(format!(
                "{name} is the recovery file of {}: use another file for another target",
                file.target
            )))
        }
        (Some(file), _) => Ok(file),
        (None, Some(address)) if has_port_as_path(address) => Err(CliError::message(
            "invalid backup target: the number would be a directory, not a port. Write sftp://USER@HOST:PORT/DIR",
        )),
        (None, Some(address)) => Ok(RecoveryFile {
            version: RecoveryFile::VERSION,
            key: Sensitive(hex::encode(rand::random::<[u8; 32]>())),
            target: Target {
                address: address.to_owned(),
                ..Target::default()
            },
        }),
        (None, None) => Err(CliError::message(format!(
            "{name} does not exist: name a target, such as s3:https://HOST/BUCKET"
        ))),
    }
}

/// Applies the flags, and the environment variables that restic would read.
fn add_credentials(target: &mut Target, args: &InitArgs) -> Result {
    let unchanged = target.clone();
    let location = unchanged.location().map_err(CliError::message)?;
    let is_sftp = matches!(location, Location::Sftp { .. });
    let fail = |message: &str| Err(CliError::message(message));
    if !is_sftp && (args.ssh_key.is_some() || !args.host_key.is_empty()) {
        return fail("--ssh-key and --host-key apply only to sftp: targets");
    }
    if args.cacert.is_some() && !matches!(location, Location::S3 | Location::Rest) {
        return fail("--cacert applies only to s3: and rest: targets");
    }

    if let Some(path) = &args.cacert {
        target.ca_certificate = input_files::read_file(path)?;
        if target.ca_certificate.trim().is_empty() {
            return fail(&format!(
                "invalid --cacert: {} is empty; name a file with PEM certificates",
                path.display()
            ));
        }
    }
    if let Some(path) = &args.ssh_key {
        target.secret.0 = ssh_keys::private_key(&input_files::read_file(path)?)
            .map_err(|why| CliError::message(format!("invalid --ssh-key: {why}")))?;
    }
    if !args.host_key.is_empty() {
        // An empty value must stay invalid, or else any key would be pinned.
        let lines = args
            .host_key
            .iter()
            .flat_map(|text| text.trim_ascii().split('\n'));
        target.host_keys = lines.map(ssh_keys::host_key).collect();
    }

    crate::backup::credentials::from_environment(target);
    match location {
        Location::S3 if crate::config::variable("AWS_SESSION_TOKEN").is_some() => {
            return fail(
                "AWS_SESSION_TOKEN is set, but backups need an access key that does not expire",
            );
        }
        Location::S3 if target.user.is_empty() || target.secret.0.is_empty() => {
            return fail("S3 needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY");
        }
        Location::Sftp { .. } if target.secret.0.is_empty() => {
            return fail("SFTP needs a private key without a passphrase: use --ssh-key FILE");
        }
        Location::Directory(_) if target.marker.is_empty() => {
            target.marker = hex::encode(rand::random::<[u8; 8]>());
        }
        _ => {}
    }
    Ok(())
}

fn setup(file: &RecoveryFile, args: &InitArgs) -> BackupSetup {
    let RecoveryFile { target, key, .. } = file.clone();
    BackupSetup {
        address: target.address,
        key,
        user: target.user,
        secret: Some(target.secret),
        region: target.region,
        ca_certificate: target.ca_certificate,
        host_keys: target.host_keys,
        marker: target.marker,
        keep: args.keep.clone().unwrap_or_default(),
    }
}

fn print_preview(overview: &BackupOverview) -> Result {
    let current = overview
        .repositories
        .iter()
        .filter(|r| r.status != "retained");
    let rows = current.map(|repository| {
        let pauses = repository.pauses && repository.schedule != "off";
        // Neither the number of files nor the rate of changes is known before the first backup.
        let [pause, space] = match repository.size {
            _ if !pauses => ["none", "none"].map(str::to_owned),
            Some(size) => [PAUSE.to_owned(), human::binary_size(size)],
            None => [PAUSE, "the volume's size"].map(str::to_owned),
        };
        Row::default()
            .with("Name", &repository.name)
            .with("Schedule", &repository.schedule)
            .with("Pause", pause)
            .with("Space", space)
    });

    table::print("", false, &COLUMNS, &rows.collect::<Vec<_>>())?;
    output::line(format!("\nRetention: {}", overview.keep))?;
    crate::backup::warn_of_uncovered(overview);
    Ok(())
}

fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|p| !p.as_os_str().is_empty());
    parent.unwrap_or_else(|| Path::new("."))
}

/// Writes and flushes a new file that only the user can read.
fn create(path: &Path, content: &RecoveryFile) -> Result {
    let mut file = platform::create_private_file(path).map_err(CliError::path(path))?;
    let written = serde_json::to_string_pretty(content)
        .map_err(io::Error::other)
        .and_then(|text| writeln!(file, "{text}"))
        .and_then(|()| file.sync_all());
    if written.is_err() {
        // A partial file would block the next attempt.
        let _ = fs::remove_file(path);
    }

    // Windows and some network file systems cannot flush a directory.
    let _ = fs::File::open(parent(path)).and_then(|directory| directory.sync_all());
    written.map_err(CliError::path(path))
}

fn replace(path: &Path, content: &RecoveryFile) -> Result {
    let text = serde_json::to_string_pretty(content).map_err(io::Error::other);
    let text = text.map_err(CliError::path(path))? + "\n";
    crate::config::write_private(path, text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_not_taken_for_a_directory() {
        assert!(has_port_as_path("sftp:me@box:23/a"));
        for address in ["sftp://me@box:23/a", "sftp:me@box:/23", "s3:box:9000/a"] {
            assert!(!has_port_as_path(address), "{address}");
        }
    }
}
