//! Keeps one proxy process of this build running while ports need it, and retires all others.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use shoal_backoff::Backoff;
use shoal_process::{Directory, Program, runs_this_build, spawn};
use tokio::{
    net::UnixStream,
    process::Command,
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::warn;

use super::protocol::{Channel, Message, PROXY_PROCESS, ROLE, Sockets};

/// The time that a process has to answer, including the time for its start.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// The first delay before a restart. It doubles while the process fails to start or exits early.
const RESTART_DELAY: Duration = Duration::from_millis(100);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(30);

/// A running proxy process.
struct Process {
    pid: i32,
    channel: Channel,
    /// `None` if the process is retired.
    sockets: Option<Sockets>,
}

/// Runs until the sender of `desired` is dropped. The processes keep running after that.
pub(super) async fn run(directory: PathBuf, mut desired: watch::Receiver<Option<Arc<Sockets>>>) {
    let mut backoff = Backoff::new(RESTART_DELAY, MAX_RESTART_DELAY);
    loop {
        let sockets = desired.borrow_and_update().clone();
        let converged = converge(&directory, sockets.as_deref()).await;
        let failed = async {
            match converged {
                Ok(None) => std::future::pending().await,
                Ok(Some(mut channel)) => {
                    let started = Instant::now();
                    channel.closed().await;
                    if started.elapsed() > MAX_RESTART_DELAY {
                        backoff.reset();
                    }
                    warn!("the IPv6 proxy has exited; restarting it");
                }
                Err(error) => warn!(%error, "failed to start the IPv6 proxy"),
            }
            sleep(backoff.next_delay()).await;
        };
        tokio::select! {
            changed = desired.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            () = failed => {}
        }
    }
}

/// Makes one process serve `sockets`, then retires the others. Returns the connection to the serving process.
async fn converge(directory: &Path, sockets: Option<&Sockets>) -> io::Result<Option<Channel>> {
    let mut others = processes(directory).await;
    let mut serving = None;
    if let Some(sockets) = sockets {
        let is_current = |process: &Process| {
            let has_sockets = process.sockets.as_ref();
            has_sockets.is_some_and(|own| own.is_same(sockets)) && runs_this_build(process.pid)
        };
        serving = Some(match others.iter().position(is_current) {
            Some(at) => others.swap_remove(at).channel,
            None => start(directory, sockets).await?,
        });
    }
    for mut process in others {
        // A retired process ignores this, and an error means that the process has exited.
        let _ = process.channel.send(&Message::Retire, &[], &[]).await;
    }
    Ok(serving)
}

async fn start(directory: &Path, sockets: &Sockets) -> io::Result<Channel> {
    let program = Program {
        argument: PROXY_PROCESS,
        directory,
        role: ROLE,
    };
    let configure = |command: &mut Command| {
        command.stdout(Stdio::null()).stderr(Stdio::null());
    };
    let fds = sockets.fds();
    let pid = spawn(program, configure, (&Message::Sockets, &[], &fds))
        .await?
        .pid;
    let directory = Directory::open(directory)?;
    Ok(greet(&directory, pid).await?.channel)
}

/// Returns the sockets of a process that a previous daemon started.
pub(super) async fn adopt(directory: &Path) -> Option<Sockets> {
    let mut found = processes(directory).await.into_iter();
    found.find_map(|process| process.sockets)
}

/// Kills all processes and removes their directory.
pub(super) async fn kill_all(directory: &Path) -> io::Result<()> {
    for mut process in processes(directory).await {
        if kill(Pid::from_raw(process.pid), Signal::SIGKILL).is_ok() {
            let _ = timeout(REPLY_TIMEOUT, process.channel.closed()).await;
        }
    }
    shoal_fs::remove_tree(directory)
}

/// Connects to the running processes, and removes the control sockets of those that have exited.
async fn processes(directory: &Path) -> Vec<Process> {
    let mut found = Vec::new();
    let Ok(directory) = Directory::open(directory) else {
        return found;
    };
    for pid in directory.list(ROLE).unwrap_or_default() {
        match greet(&directory, pid).await {
            Ok(process) => found.push(process),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                let _ = fs::remove_file(directory.socket(ROLE, pid));
            }
            // The process is exiting, or was killed for not answering.
            Err(_) => {}
        }
    }
    found
}

/// Connects to a process. If it does not answer, it is killed, because it could still take clients from the sockets later.
async fn greet(directory: &Directory, pid: i32) -> io::Result<Process> {
    let stream = UnixStream::connect(directory.socket(ROLE, pid)).await?;
    let mut channel = Channel::to_child(stream);
    let frame = timeout(REPLY_TIMEOUT, channel.receive()).await;
    let frame = frame.inspect_err(|_| {
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    })??;
    Ok(Process {
        pid,
        channel,
        sockets: Sockets::from_fds(frame.fds),
    })
}
