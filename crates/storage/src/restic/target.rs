//! Translates a target into restic's settings, and prepares a new target.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest as _, Sha256};
use shoal_types::wire::backup::{Failure, FailureKind, Location, Repository, Target};
use tokio::{process::Command, task::spawn_blocking, time::timeout};

use super::{
    failure::local,
    sandbox::{Sandbox, find},
};

/// The path of a directory target in the sandbox.
pub(super) const DIRECTORY: &str = "/backup-directory";
const PREPARE_TIMEOUT: Duration = Duration::from_secs(30);
/// Only restic reads a larger snapshot file.
const MAX_SNAPSHOT_BYTES: u64 = 1 << 20;
pub(super) const SSH_PACKAGE: &str = "openssh-client";
const SSH_SETTINGS: &str = "\
BatchMode yes
IdentityFile /ssh-key
IdentitiesOnly yes
HostKeyAlias backup-target
UserKnownHostsFile /ssh-hosts
StrictHostKeyChecking yes
CheckHostIP no
UpdateHostKeys no
ConnectTimeout 20
ServerAliveInterval 15
LogLevel ERROR
";

/// Returns a sandbox in which restic finds the repository. No credential is an argument.
pub(super) fn sandbox(repository: &Repository, writes: bool) -> Result<Sandbox, Failure> {
    let (target, below) = (&repository.target, &repository.path);
    target.validate().map_err(Failure::other)?;
    if below.len() > 512 || !below.split('/').all(super::is_name) {
        return Err(Failure::other("invalid name of a backup repository"));
    }

    let mut sandbox = Sandbox::default();
    let (address, secret) = (target.address.trim_end_matches('/'), &target.secret.0);
    let base = match target.location().map_err(Failure::other)? {
        Location::Directory(path) => {
            sandbox.marker = Some(marker(path, target));
            sandbox.binds.push((path.into(), DIRECTORY, writes));
            DIRECTORY.to_owned()
        }
        Location::S3 => {
            sandbox.env.extend([
                ("AWS_ACCESS_KEY_ID", target.user.clone()),
                ("AWS_SECRET_ACCESS_KEY", secret.clone()),
                ("AWS_DEFAULT_REGION", target.region.clone()),
            ]);
            address.to_owned()
        }
        Location::Rest if target.user.is_empty() => address.to_owned(),
        Location::Rest => {
            // restic 0.14 has no separate variables for these.
            let login = format!("://{}:{}@", escape(&target.user), escape(secret));
            address.replacen("://", &login, 1)
        }
        Location::Sftp {
            user,
            host,
            port,
            path,
        } => {
            let known = |key: &String| format!("backup-target {key}");
            let hosts: Vec<String> = target.host_keys.iter().map(known).collect();
            let login = format!("HostName {host}\nPort {port}\nUser {user}\n");
            sandbox.files.extend([
                ("/ssh-config", login + SSH_SETTINGS),
                ("/ssh-hosts", hosts.join("\n") + "\n"),
                ("/ssh-key", format!("{}\n", secret.trim().replace('\r', ""))),
            ]);
            sandbox
                .binds
                .push((find("ssh", SSH_PACKAGE)?, "/ssh", false));
            let option = "--option=sftp.command=/ssh -F /ssh-config backup-target -s sftp";
            sandbox.args.push(option.to_owned());
            format!("sftp:backup-target:{path}")
        }
    };
    sandbox
        .env
        .push(("RESTIC_REPOSITORY", format!("{base}/{below}")));

    if !target.ca_certificate.is_empty() {
        sandbox
            .files
            .push(("/ca.pem", target.ca_certificate.clone()));
        sandbox.args.push("--cacert=/ca.pem".to_owned());
    }
    Ok(sandbox)
}

/// Percent-encodes all bytes except letters and digits.
fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

pub(super) fn marker(directory: &str, target: &Target) -> PathBuf {
    Path::new(directory).join(format!("shoal-target-{}", target.marker))
}

/// Returns the full ID of the snapshot that starts with `prefix`, if a directory target has that
/// snapshot intact. An ID is the digest of the encrypted file, so this needs no key derivation.
pub(super) async fn read_snapshot_id(repository: &Repository, prefix: &str) -> Option<String> {
    let Ok(Location::Directory(directory)) = repository.target.location() else {
        return None;
    };
    let snapshots = Path::new(directory)
        .join(&repository.path)
        .join("snapshots");

    let prefix = prefix.to_owned();
    let read = spawn_blocking(move || {
        let files = fs::read_dir(snapshots).ok()?.flatten();
        let mut files =
            files.filter(|file| file.file_name().to_string_lossy().starts_with(&prefix));
        let file = files.next().filter(|_| files.next().is_none())?;

        let metadata = file.metadata().ok()?;
        if !metadata.is_file() || metadata.len() > MAX_SNAPSHOT_BYTES {
            return None;
        }
        let id = hex::encode(Sha256::digest(fs::read(file.path()).ok()?));
        (file.file_name() == id.as_str()).then_some(id)
    });
    timeout(PREPARE_TIMEOUT, read).await.ok()?.ok()?
}

/// Creates the marker file of a directory, or returns the host keys of an SFTP server.
pub async fn prepare(target: &Target) -> Result<Vec<String>, Failure> {
    target.validate().map_err(Failure::other)?;
    super::program::find()?;

    let location = target.location().map_err(Failure::other)?;
    let work = async {
        match location {
            Location::Directory(path) => create_marker(path, target).await.map(|()| Vec::new()),
            Location::Sftp { host, port, .. } if target.host_keys.is_empty() => {
                scan_host_keys(host, port).await
            }
            _ => Ok(target.host_keys.clone()),
        }
    };
    timeout(PREPARE_TIMEOUT, work).await.map_err(|_elapsed| {
        let message = format!("cannot reach the backup target {target}: timed out");
        Failure::new(FailureKind::Unreachable, message)
    })?
}

/// Removes the marker file of a directory, unless recovery files need it to read backups there.
pub async fn withdraw(target: &Target) -> Result<(), Failure> {
    target.validate().map_err(Failure::other)?;
    let Ok(Location::Directory(directory)) = target.location() else {
        return Ok(());
    };

    let path = marker(directory, target);
    let remove = spawn_blocking(move || {
        for backups in ["cluster/snapshots", "volumes"] {
            match fs::read_dir(path.with_file_name(backups)).map(Iterator::count) {
                Ok(0) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                found => return found.map(drop),
            }
        }
        fs::remove_file(path)
    });
    let removed: io::Result<()> = async { timeout(PREPARE_TIMEOUT, remove).await?? }.await;
    removed.map_err(|error| local(&format!("write to {directory}"), &error))
}

/// The directory itself is never created, because it may be missing from an unmounted share.
async fn create_marker(directory: &str, target: &Target) -> Result<(), Failure> {
    let (path, parent) = (marker(directory, target), PathBuf::from(directory));
    let create = move || -> io::Result<()> {
        if !path.is_file() {
            File::create_new(path)?.sync_all()?;
        }
        File::open(parent)?.sync_all()
    };

    let created = spawn_blocking(create).await.map_err(io::Error::other);
    created.flatten().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Failure::new(
            FailureKind::Unreachable,
            format!("the directory {directory} does not exist on the node; create or mount it"),
        ),
        _ => local(&format!("write to {directory}"), &error),
    })
}

async fn scan_host_keys(host: &str, port: u16) -> Result<Vec<String>, Failure> {
    let mut command = Command::new(find("ssh-keyscan", SSH_PACKAGE)?);
    command.args(["-T", "15", "-p", port.to_string().as_str(), host]);
    command.env_clear().stdin(Stdio::null()).kill_on_drop(true);
    let output = command.output().await;
    let output = output.map_err(|error| local("run ssh-keyscan", &error))?;

    let text = String::from_utf8_lossy(&output.stdout);
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let keys = lines.filter_map(|line| Some(line.split_once(' ')?.1.to_owned()));
    let mut keys: Vec<String> = keys.collect();
    keys.sort();

    if keys.is_empty() {
        let message =
            format!("cannot reach the backup target: no SSH server answers on {host}, port {port}");
        return Err(Failure::new(FailureKind::Unreachable, message));
    }
    Ok(keys)
}
