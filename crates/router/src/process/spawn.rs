//! Both sides of starting a holder or a worker.

use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::os::unix::net;
use std::path::Path;
use std::process::Stdio;

use tokio::net::UnixListener;
use tokio::process::{Child, Command};

use super::channel::{self, Channel};
use super::directory::{Directory, Role};
use super::protocol::{Message, Sockets, unexpected};

/// The first argument for which the program must call [`holder_main`](super::holder_main).
pub const HOLDER: &str = "router-holder";
/// The first argument for which the program must call [`worker_main`](super::worker_main).
pub const WORKER: &str = "router-worker";

/// The running executable, even if its file was replaced by an upgrade.
pub(super) const OWN_PROGRAM: &str = "/proc/self/exe";

/// Functions of the container runtime that the router's processes use.
#[derive(Debug, Clone, Copy)]
pub struct Hooks {
    /// Installs a seccomp filter for the calling thread and its future threads.
    pub filter_system_calls: fn() -> io::Result<()>,
    /// Releases the pages of the executable that only the startup has used.
    pub release_program: fn(),
}

pub(super) struct Spawned {
    pub(super) child: Child,
    pub(super) pid: i32,
    pub(super) channel: Channel,
}

/// Starts a process of this program. Its control socket accepts connections when this returns. If the caller is killed earlier,
/// the process finds its standard input closed and exits.
pub(super) async fn spawn(
    role: Role,
    directory: &Path,
    configure: impl FnOnce(&mut Command),
    sockets: &Sockets,
    table: &[u8],
) -> io::Result<Spawned> {
    let opened = Directory::create(directory)?;
    let (ours, theirs) = net::UnixStream::pair()?;
    let child = {
        let mut command = Command::new(OWN_PROGRAM);
        command.arg0("shoal").env_clear();
        command.arg(if role == Role::Holder { HOLDER } else { WORKER });
        command.arg(directory).current_dir("/");
        command.stdin(Stdio::from(OwnedFd::from(theirs)));
        configure(&mut command);
        command.spawn()?
    };
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
    let pid = pid.ok_or(io::ErrorKind::NotFound)?;
    let path = opened.socket(role, pid);
    // An earlier process may have had the same PID. If its socket remains, binding reports the error.
    let _ = fs::remove_file(&path);
    let control = net::UnixListener::bind(&path)?;
    let mut channel = Channel::to_child(channel::stream(ours.into())?);
    let mut fds = sockets.fds();
    fds.push(control.as_fd());
    channel.send(&Message::Start, table, &fds).await?;
    Ok(Spawned {
        child,
        pid,
        channel,
    })
}

/// The resources that a new process receives from its parent.
pub(super) struct Inherited {
    pub(super) parent: Channel,
    pub(super) sockets: Sockets,
    pub(super) control: UnixListener,
    pub(super) table: Vec<u8>,
}

/// Detaches the process from its parent's session and descriptors, and creates its runtime. Call it before opening any file.
pub(super) fn detach() -> io::Result<tokio::runtime::Runtime> {
    let entries = fs::read_dir("/proc/self/fd")?.flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let inherited: Vec<RawFd> = numbers.filter(|number| *number > 2).collect();
    for number in inherited {
        // One of them belonged to the listing, and is already closed.
        let _ = nix::unistd::close(number);
    }
    nix::unistd::setsid()?;
    rustix::thread::set_name(c"shoal-router")?;
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build()
}

pub(super) async fn inherit() -> io::Result<Inherited> {
    let input = io::stdin().as_fd().try_clone_to_owned()?;
    let mut parent = Channel::to_parent(channel::stream(input)?);
    let frame = parent.receive().await?;
    let mut fds = frame.fds.into_iter();
    let (Message::Start, Some(sockets), Some(control)) =
        (frame.message, Sockets::take(&mut fds), fds.next())
    else {
        return Err(unexpected());
    };
    let control = net::UnixListener::from(control);
    control.set_nonblocking(true)?;
    Ok(Inherited {
        parent,
        sockets,
        control: UnixListener::from_std(control)?,
        table: frame.body,
    })
}
