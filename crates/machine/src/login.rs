//! Makes a new server's SSH trustworthy, without ever accepting an unknown host key.

use std::{fs, io::Write as _, net::IpAddr, path::PathBuf, time::Duration};

use tokio::{process::Command, time::Instant};

use crate::{
    driver::{Driver, Patience},
    error::{MachineError, Result},
    host_key::HostKey,
    lifecycle::relabel,
    model::{Machine, label},
    program::{self, printable},
};

const BOOT_TIMEOUT: Duration = Duration::from_mins(10);
/// An image may start sshd shortly before cloud-init has installed the keys.
const KEY_TIMEOUT: Duration = Duration::from_secs(20);
/// The exit status of `ssh` if the connection failed.
const SSH_FAILED: i32 = 255;

/// Prints the key that the server has generated for itself. The package manager is busy until cloud-init has ended.
const GENERATE: &str = "set -e; cd /etc/ssh
cloud-init status --wait >/dev/null 2>&1 || true
[ -s shoal_host_key.pub ] || { rm -f shoal_host_key; ssh-keygen -q -t ed25519 -N '' -C '' -f shoal_host_key; sync; }
cat shoal_host_key.pub";
const SWITCH: &str = "set -e; cd /etc/ssh
for suffix in '' .pub; do cp -p shoal_host_key$suffix shoal_copy; mv shoal_copy ssh_host_ed25519_key$suffix; done
sync; pkill -HUP -o -x sshd || true";

/// Returns the public key with which `ssh` on this computer can log in to a new server.
pub async fn public_key() -> Result<String> {
    // An address from the documentation range gets only the settings for all hosts. `ssh -G` does not connect.
    let files = setting("192.0.2.1", "identityfile").await?;
    let mut keys: Vec<_> = files
        .iter()
        .filter_map(|file| fs::read_to_string(expanded(&format!("{file}.pub"))).ok())
        .collect();
    if keys.is_empty() {
        keys.extend(program::run(Command::new("ssh-add").arg("-L")).await);
    }

    let line = keys.iter().find_map(|text| text.lines().next());
    let key = line.map(|line| {
        line.split_whitespace()
            .take(2)
            .collect::<Vec<_>>()
            .join(" ")
    });
    key.ok_or_else(|| {
        MachineError::Refused(
            "found no SSH key to log in with. Create one: ssh-keygen -t ed25519".to_owned(),
        )
    })
}

async fn setting(host: &str, name: &str) -> Result<Vec<String>> {
    let all = program::run(Command::new("ssh").args(["-G", "-l", "root", "--", host])).await?;
    let values = all
        .lines()
        .filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(values.map(str::to_owned).collect())
}

fn expanded(path: &str) -> PathBuf {
    match path.strip_prefix("~/").zip(std::env::home_dir()) {
        Some((rest, home)) => home.join(rest),
        None => path.into(),
    }
}

/// Replaces the host key from the user data, and lets `ssh` on this computer trust the new one. Returns the server's address.
///
/// The new key is recorded before the server uses it, so that a client can always tell the server from an impostor.
pub async fn secure(driver: &dyn Driver, machine: &mut Machine) -> Result<IpAddr> {
    let key = |machine: &Machine, name| machine.label(name).and_then(HostKey::from_label);
    let (name, address) = (machine.name.clone(), machine.addresses.first().copied());
    let invalid = |what: &str| MachineError::Refused(format!("server {name} has no {what}"));
    let address = address.ok_or_else(|| invalid("address"))?;

    if let Some(boot) = key(machine, label::BOOT_KEY) {
        let own = if let Some(own) = key(machine, label::HOST_KEY) {
            own
        } else {
            let line = ssh(&name, address, &[boot], GENERATE).await?;
            let own = line
                .lines()
                .find_map(HostKey::parse)
                .ok_or_else(|| invalid("new host key"))?;
            relabel(driver, machine, label::HOST_KEY, Some(&own.label())).await?;
            own
        };
        ssh(&name, address, &[boot, own], SWITCH).await?;
        ssh(&name, address, &[own], "true").await?;
        relabel(driver, machine, label::BOOT_KEY, None).await?;
    }

    let own = key(machine, label::HOST_KEY).ok_or_else(|| invalid("host key in its labels"))?;
    let mut options = fs::File::options();
    let file = options
        .append(true)
        .create(true)
        .open(forget(address).await?);
    // The file may lack its last line break.
    let added = file.and_then(|mut file| writeln!(file, "\n{address} {}", own.line()));
    added.map_err(MachineError::local("add the server to SSH's known hosts"))?;
    Ok(address)
}

/// Removes `address` from the user's known hosts, because providers give it to another server later. Returns that file.
pub async fn forget(address: IpAddr) -> Result<PathBuf> {
    let address = address.to_string();
    let files = setting(&address, "userknownhostsfile").await?.concat();
    let path = expanded(files.split(' ').next().unwrap_or_default());
    if path.is_file() {
        program::run(
            Command::new("ssh-keygen")
                .args(["-R", &address, "-f"])
                .arg(&path),
        )
        .await?;
    } else if let Some(directory) = path.parent() {
        fs::create_dir_all(directory).map_err(MachineError::local("create SSH's directory"))?;
    }
    Ok(path)
}

/// Runs `script` as root once the server has booted. The server must have one of `keys`.
async fn ssh(name: &str, address: IpAddr, keys: &[HostKey], script: &str) -> Result<String> {
    const ACTION: &str = "run ssh";
    let mut known = tempfile::NamedTempFile::new().map_err(MachineError::local(ACTION))?;
    for key in keys {
        writeln!(known, "machine {}", key.line()).map_err(MachineError::local(ACTION))?;
    }

    let mut command = Command::new("ssh");
    let files = ["User", "Global"]
        .map(|kind| format!("-o{kind}KnownHostsFile=\"{}\"", known.path().display()));
    command.args(files).args([
        "-oHostKeyAlias=machine",
        "-oHostKeyAlgorithms=ssh-ed25519",
        "-oStrictHostKeyChecking=yes",
        "-oCheckHostIP=no",
        "-oUpdateHostKeys=no",
        "-oPreferredAuthentications=publickey",
        "-oControlPath=none",
        "-oClearAllForwardings=yes",
        "-oRemoteCommand=none",
        "-oConnectTimeout=10",
        "-oServerAliveInterval=30",
    ]);
    command.args(["-T", "-l", "root", "--", &address.to_string(), "sh -s"]);

    // The shell reads the whole group first, so a lost connection cannot run half of it.
    let script = format!("{{ {script}\n}} </dev/null\n");
    let (mut patience, mut rejected_since) = (Patience::new(BOOT_TIMEOUT), None);
    loop {
        let output = program::exchange(&mut command, script.as_bytes()).await;
        let output = output.map_err(MachineError::local(ACTION))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }

        let stderr = String::from_utf8_lossy(&output.stderr);
        let is_other = stderr.contains("Host key verification failed");
        let is_final = output.status.code() != Some(SSH_FAILED)
            || ((is_other || stderr.contains("Permission denied"))
                && rejected_since.get_or_insert_with(Instant::now).elapsed() > KEY_TIMEOUT);
        if is_final || !patience.pause().await {
            let cause = if is_other {
                "it has another host key than the one that it was created with. Its image may lack cloud-init".to_owned()
            } else {
                printable(stderr.lines().last().unwrap_or_default())
            };
            return Err(MachineError::Refused(format!(
                "failed to set up SSH on {name} ({address}): {cause}"
            )));
        }
    }
}
