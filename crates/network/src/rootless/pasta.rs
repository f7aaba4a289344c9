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

/// `None` until the first start has succeeded or failed.
pub(super) type Status = Option<Result<(), String>>;

/// Keeps pasta running. It fails while the host has no default route, as on a laptop that is offline.
pub(super) async fn supervise(directory: &Path, status: &watch::Sender<Status>) {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    loop {
        let ended = run(directory, status).await;
        status.send_replace(Some(Err(ended.unwrap_or_else(|error| error.to_string()))));
        sleep(backoff.next_delay()).await;
    }
}

/// Runs pasta once, and returns its exit status and last message.
async fn run(directory: &Path, status: &watch::Sender<Status>) -> io::Result<String> {
    let mut child = Command::new("pasta")
        .args(["--foreground", "--stderr", "--quiet", "--config-net"])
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
                    status.send_replace(Some(Ok(())));
                }
            }
        }
    }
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
