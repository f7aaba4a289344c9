//! The daemon's side of the forwarder: starts it, sends it the ports, and replaces it if it exits.

use std::{
    fs::{self, File},
    io::{self, BufReader, Read, Write},
    net::{IpAddr, Shutdown},
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::{
            net::{UnixListener, UnixStream},
            process::CommandExt,
        },
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::OnceLock,
    thread,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use parking_lot::Mutex;
use shoal_process::{Directory, runs_this_build};
use tracing::warn;

use super::{
    forwarder::{FORWARDER, Reply, Request, SOCKET},
    on_host, pasta,
    relays::Forward,
};
use crate::{model::host_addresses_overlap, reserved::HostPort, sys};

const TIMEOUT: Duration = Duration::from_secs(30);
const RESTART_DELAY: Duration = Duration::from_millis(200);

static LINK: OnceLock<Mutex<Link>> = OnceLock::new();

struct Link {
    directory: PathBuf,
    wanted: Vec<Forward>,
    last: Reply,
}

/// Adopts or starts the forwarder whose files are in `directory`, and keeps it running.
pub fn start_forwarder(directory: PathBuf) -> io::Result<()> {
    Directory::create(&directory)?;
    let found = call(&directory, &None).unwrap_or_default();
    let runs_old_pasta = found.faults.iter().any(|fault| fault == pasta::OUTDATED);
    if !runs_this_build(found.pid) || (runs_old_pasta && !pasta::is_outdated()) {
        stop_forwarder(&directory)?;
    }

    let mut link = Link {
        directory: directory.clone(),
        wanted: found.published,
        last: Reply::default(),
    };
    link.sync();
    let link = LINK.get_or_init(|| Mutex::new(link));

    let watch = move || loop {
        // A connection without a request stays open until the forwarder exits.
        let _ = connect(&directory).and_then(|mut idle| idle.read(&mut [0]));
        thread::sleep(RESTART_DELAY);
        link.lock().sync();
    };
    thread::Builder::new().spawn(watch).map(drop)
}

/// Kills the forwarder and pasta, if they run.
pub fn stop_forwarder(directory: &Path) -> io::Result<()> {
    if let Ok(mut idle) = connect(directory) {
        kill(Pid::from_raw(call(directory, &None)?.pid), Signal::SIGKILL)?;
        // This returns when the process has exited.
        let _ = idle.read(&mut [0]);
    }
    pasta::stop(directory);
    Ok(())
}

/// Makes the forwarder listen on exactly these ports. [`faults`] reports the errors.
pub(crate) fn publish(ports: Vec<Forward>) {
    if let Some(mut link) = LINK.get().map(Mutex::lock) {
        link.wanted = ports;
        link.sync();
    }
}

/// Retries the ports that have failed, and describes the remaining faults.
pub(crate) fn faults() -> Vec<String> {
    let Some(mut link) = LINK.get().map(Mutex::lock) else {
        return Vec::new();
    };
    link.sync();
    link.last.faults.clone()
}

/// Returns whether the forwarder listens on this port.
pub(super) fn holds(addr: Option<IpAddr>, port: HostPort) -> bool {
    let is_match = |(protocol, own, _): &Forward| {
        (*protocol, own.port()) == port && host_addresses_overlap(addr, Some(own.ip()))
    };
    LINK.get()
        .is_some_and(|link| link.lock().last.published.iter().any(is_match))
}

impl Link {
    fn sync(&mut self) {
        let request = Some(self.wanted.clone());
        let reply = call(&self.directory, &request).or_else(|error| match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
                spawn(&self.directory).and_then(|()| call(&self.directory, &request))
            }
            _ => Err(error),
        });
        let reply = reply.unwrap_or_else(|error| Reply {
            faults: vec![format!(
                "failed to run the forwarder of published ports: {error}"
            )],
            ..Reply::default()
        });

        for fault in reply
            .faults
            .iter()
            .filter(|fault| !self.last.faults.contains(fault))
        {
            warn!("{fault}");
        }
        self.last = reply;
    }
}

fn spawn(directory: &Path) -> io::Result<()> {
    pasta::stop(directory);
    let control = with_socket(directory, |path| {
        // If an old socket remains, binding reports the error.
        let _ = fs::remove_file(&path);
        UnixListener::bind(path)
    })?;

    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("shoal")
        .arg(FORWARDER)
        .arg(directory)
        .current_dir("/");
    command.stdin(sys::current_namespace()?);
    command.stdout(OwnedFd::from(control)).stderr(Stdio::null());
    let mut child = on_host(move || command.spawn())?;
    thread::Builder::new().spawn(move || child.wait()).map(drop)
}

fn call(directory: &Path, request: &Request) -> io::Result<Reply> {
    let mut stream = connect(directory)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;

    stream.write_all(&serde_json::to_vec(request)?)?;
    stream.shutdown(Shutdown::Write)?;
    Ok(serde_json::from_reader(BufReader::new(stream))?)
}

fn connect(directory: &Path) -> io::Result<UnixStream> {
    with_socket(directory, UnixStream::connect)
}

/// Passes the control socket's path through `/proc`, because such a path is limited to 107 bytes.
fn with_socket<T>(directory: &Path, open: impl FnOnce(String) -> io::Result<T>) -> io::Result<T> {
    let directory = File::open(directory)?;
    open(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd()))
}
