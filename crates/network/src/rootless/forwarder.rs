//! The process that relays a rootless daemon's published ports and runs pasta. It outlives the daemon.
//!
//! It starts in the host's network namespace, with the daemon's namespace as its standard input and
//! its control socket as its standard output. Each namespace has one thread.

use std::{
    fs, io,
    net::SocketAddr,
    os::{fd::AsFd, unix::net},
    path::Path,
    process::ExitCode,
    sync::Arc,
    thread,
    time::Duration,
};

use nix::{
    sched::{CloneFlags, setns},
    sys::resource::{Resource, getrlimit, setrlimit},
};
use serde::{Deserialize, Serialize};
use shoal_process::{Resources, detach, runtime};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    sync::{Mutex, oneshot, watch},
    time::{sleep, timeout},
};

use super::{
    pasta,
    relays::{Forward, Relays},
};
use crate::{model::Protocol, proxy::process::limits};

/// The first argument of the process.
pub const FORWARDER: &str = "rootless-forwarder";
pub(super) const SOCKET: &str = "control";

/// The memory from which the limit on connections is derived.
const MEMORY: u64 = 1 << 30;
/// How long the first reply waits for pasta, so that the first container has a route.
const PASTA_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The ports to publish, or `None` to keep the current ones. A connection has one request, as JSON.
pub(super) type Request = Option<Vec<Forward>>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Reply {
    pub(super) pid: i32,
    pub(super) published: Vec<Forward>,
    pub(super) faults: Vec<String>,
}

/// Runs a forwarder until it is killed, or loses its control socket in `directory`.
pub fn forwarder_main(directory: &Path) -> ExitCode {
    // The daemon reports a process that exits.
    run(directory).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn run(directory: &Path) -> io::Result<()> {
    detach(c"shoal-forward")?;
    let control = net::UnixListener::from(io::stdout().as_fd().try_clone_to_owned()?);
    control.set_nonblocking(true)?;
    nix::unistd::dup2_stdout(io::stderr())?;

    let (_, files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, files, files)?;
    let limits = limits(Resources {
        memory: MEMORY,
        files,
    });
    let (host, inner) = (runtime()?, runtime()?);
    let ports = Relays::new(inner.handle().clone(), limits);
    let name_servers = Relays::new(host.handle().clone(), limits);

    // Requests wait until the main thread is in the daemon's namespace, and relays DNS queries.
    let (moved, has_moved) = oneshot::channel();
    let own = directory.to_owned();
    thread::Builder::new().spawn(move || {
        host.block_on(async {
            has_moved.await.map_err(io::Error::other)?;
            let status = watch::Sender::new(None);
            let control = UnixListener::from_std(control)?;
            tokio::join!(
                pasta::supervise(&own, &status),
                serve(control, ports, &status)
            );
            io::Result::Ok(())
        })
    })?;
    setns(io::stdin(), CloneFlags::CLONE_NEWNET)?;

    inner.block_on(async {
        let (mut name_servers, mut moved) = (name_servers, Some(moved));
        while directory.join(SOCKET).exists() {
            let settings = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
            // A container may have published port 53. The next round tries again.
            name_servers.apply(&local_name_servers(&settings)).await;
            moved.take().map(|moved| moved.send(()));
            sleep(POLL_INTERVAL).await;
        }
    });

    // This ends pasta too, which is in the same process group.
    Ok(nix::sys::signal::killpg(
        nix::unistd::getpid(),
        nix::sys::signal::SIGKILL,
    )?)
}

async fn serve(control: UnixListener, ports: Relays, status: &watch::Sender<pasta::Status>) {
    let _ = timeout(PASTA_TIMEOUT, status.subscribe().wait_for(Option::is_some)).await;

    let ports = Arc::new(Mutex::new(ports));
    loop {
        match control.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(answer(
                stream,
                ports.clone(),
                status.subscribe(),
            ))),
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

async fn answer(
    mut stream: UnixStream,
    ports: Arc<Mutex<Relays>>,
    pasta: watch::Receiver<pasta::Status>,
) -> io::Result<()> {
    let mut request = Vec::new();
    stream.read_to_end(&mut request).await?;
    let request: Request = serde_json::from_slice(&request)?;

    let mut ports = ports.lock().await;
    let mut faults = match request {
        Some(wanted) => ports.apply(&wanted).await,
        None => Vec::new(),
    };
    if let Some(Err(fault)) = &*pasta.borrow() {
        faults.push(fault.clone());
    }

    let reply = Reply {
        pid: nix::unistd::getpid().as_raw(),
        published: ports.running(),
        faults,
    };
    drop(ports);
    stream.write_all(&serde_json::to_vec(&reply)?).await
}

/// Returns the relays for the name servers on the host's loopback interface, such as
/// systemd-resolved. With them, the host's `resolv.conf` is valid in the daemon's namespace.
fn local_name_servers(settings: &str) -> Vec<Forward> {
    let server = |line: &str| {
        let ip = line
            .trim()
            .strip_prefix("nameserver")?
            .split_whitespace()
            .next()?;
        Some(SocketAddr::new(ip.parse().ok()?, 53))
    };
    let servers = settings.lines().filter_map(server);
    servers
        .filter(|server| server.ip().is_loopback())
        .flat_map(|server| [Protocol::Tcp, Protocol::Udp].map(|kind| (kind, server, server)))
        .collect()
}
