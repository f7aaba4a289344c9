//! Runs `pasta`, which carries the outbound traffic of the daemon's network namespace.

use std::{fs, io, path::Path, process::Stdio, time::Duration};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use shoal_backoff::Backoff;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
    sync::watch,
    time::sleep,
};

const INTERFACE: &str = "shoal-pasta";

/// The namespace has an address from a range that is never routed (RFC 7335). With pasta's default,
/// a copy of the host's address, containers could not reach the host.
const ADDRESSES: &str = "--address 192.0.0.6 --netmask 30 --gateway 192.0.0.5 --mtu 1500";

/// By default, pasta forwards every listening port in both directions, and the gateway's address
/// leads to the host's loopback interface.
const ISOLATION: &str = "-t none -u none -T none -U none --no-map-gw";

const PID_FILE: &str = "pasta.pid";

/// The oldest release that is known to work. After a half-close, earlier ones keep the bytes that
/// they have delivered, and send them again. No option avoids that.
const MIN_VERSION: u32 = 20_250_503;

pub(super) const OUTDATED: &str = "this version of pasta can corrupt the response to a container that \
    half-closes an outbound TCP connection, as nc does. Upgrade the package passt to 2025-05-03 or \
    later, and restart the daemon";

/// `None` until the first start has succeeded or failed. An error describes a fault and its fix.
pub(super) type Status = Option<Result<(), String>>;

/// Keeps pasta running. It fails while the host has no default route, as on a laptop that is offline.
pub(super) async fn supervise(directory: &Path, status: &watch::Sender<Status>) {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    loop {
        let ended = run(directory, status).await;
        let error = ended.unwrap_or_else(|error| error.to_string());
        status.send_replace(Some(Err(format!(
            "containers cannot reach other hosts, because pasta failed: {error}. It needs a default route and access to /dev/net/tun"
        ))));
        sleep(backoff.next_delay()).await;
    }
}

/// Runs pasta once, and returns its exit status and last message.
async fn run(directory: &Path, status: &watch::Sender<Status>) -> io::Result<String> {
    let is_outdated = tokio::task::spawn_blocking(is_outdated).await?;
    let mut child = Command::new("pasta")
        .args(["--foreground", "--quiet", "--config-net"])
        .args(ADDRESSES.split(' ').chain(ISOLATION.split(' ')))
        .args(["--ns-ifname", INTERFACE, "--no-netns-quit", "--netns"])
        // pasta drops the capabilities that it would need to open another process's namespace.
        .arg("/proc/self/fd/0")
        .stdin(Stdio::inherit())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    fs::write(
        directory.join(PID_FILE),
        child.id().unwrap_or(0).to_string(),
    )?;
    let output = child.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?;

    let (mut lines, mut last) = (BufReader::new(output).lines(), String::new());
    let mut is_ready = false;
    loop {
        // Both branches are cancel-safe.
        tokio::select! {
            line = lines.next_line() => match line? {
                Some(line) => last = line,
                None => return Ok(format!("{last} ({})", child.wait().await?)),
            },
            () = sleep(Duration::from_millis(20)), if !is_ready => {
                is_ready = has_route();
                if is_ready {
                    let health = if is_outdated { Err(OUTDATED.to_owned()) } else { Ok(()) };
                    status.send_replace(Some(health));
                }
            }
        }
    }
}

/// Returns whether the installed pasta is older than [`MIN_VERSION`].
pub(super) fn is_outdated() -> bool {
    let output = std::process::Command::new("pasta")
        .arg("--version")
        .output();
    output.is_ok_and(|output| is_old_version(&String::from_utf8_lossy(&output.stdout)))
}

/// Each distribution formats the release date differently. Debian 12's pasta has none, and
/// Debian 13's prints nothing to a pipe.
fn is_old_version(version: &str) -> bool {
    let date = version.find("20").and_then(|start| {
        let digits = version[start..].replace(['_', '.', '-'], "");
        digits.get(..8)?.parse::<u32>().ok()
    });
    version.contains("unknown version") || date.is_some_and(|date| date < MIN_VERSION)
}

/// Returns whether pasta has configured the namespace of the main thread.
fn has_route() -> bool {
    ["/proc/self/net/route", "/proc/self/net/ipv6_route"]
        .iter()
        .any(|path| fs::read_to_string(path).is_ok_and(|routes| routes.contains(INTERFACE)))
}

/// Kills the pasta of a forwarder that has exited.
pub(super) fn stop(directory: &Path) {
    let pid = fs::read_to_string(directory.join(PID_FILE)).unwrap_or_default();
    // Another program may have the PID by now.
    let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    if let Ok(pid) = pid.parse()
        && command.contains(INTERFACE)
    {
        // It fails only if the process has just exited.
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_pasta_is_recognised_in_each_version_format() {
        for (version, is_old) in [
            ("pasta unknown version", true),
            ("pasta 0^20241211.g09478d5-1.fc41.x86_64", true),
            ("pasta 2024_12_11.09478d5", true),
            ("pasta 0.0~git20250503.587980c-2", false),
            ("", false),
        ] {
            assert_eq!(is_old_version(version), is_old, "{version}");
        }
    }
}
