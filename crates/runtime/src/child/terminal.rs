//! The terminal of a container's program.

use std::fs;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::fs::{Mode, OFlags};

use super::{ChildFailure, Context, rootfs};
use crate::TerminalSize;
use crate::sys::{fdpass, terminal};

/// Makes a terminal in the container's own devpts: the session's, and `/dev/console` too, as in Docker. Its other end goes to
/// `relay`.
pub(super) fn make(
    relay: BorrowedFd<'_>,
    size: Option<TerminalSize>,
) -> Result<fs::File, ChildFailure> {
    let master = open_master()?;
    let make = || -> io::Result<(OwnedFd, String)> {
        // Open before the relay reads: a terminal that nobody has open is at its end.
        let own = terminal::open_peer(master.as_fd())?;
        terminal::control(own.as_fd())?;
        if let Some(size) = size {
            terminal::set_size(master.as_fd(), size)?;
        }
        let name = format!("/dev/pts/{}", terminal::number(master.as_fd())?);
        Ok((own, name))
    };
    let what = || "create a terminal".to_owned();
    let (own, name) = make().context(what)?;
    rootfs::show_as_console(&name)?;
    fdpass::send(relay, &[0], &[master.as_fd()]).context(what)?;
    Ok(own.into())
}

/// Makes a terminal, has it be the standard streams of this process, and sends its other end to a caller of the OCI runtime,
/// with the name that it has in the container. That of the first process is the console.
pub(super) fn make_for_caller(
    caller: BorrowedFd<'_>,
    size: Option<TerminalSize>,
    is_first: bool,
) -> Result<(), ChildFailure> {
    let master = open_master()?;
    let what = || "create a terminal".to_owned();
    let name = become_terminal(master.as_fd(), size).context(what)?;
    if is_first {
        rootfs::show_as_console(&name)?;
    }
    fdpass::send(caller, name.as_bytes(), &[master.as_fd()])
        .map(drop)
        .context(what)
}

/// Has the terminal behind a master be the standard streams of this process; its name.
fn become_terminal(master: BorrowedFd<'_>, size: Option<TerminalSize>) -> io::Result<String> {
    let own = terminal::open_peer(master)?;
    terminal::control(own.as_fd())?;
    if let Some(size) = size {
        terminal::set_size(master, size)?;
    }
    rustix::stdio::dup2_stdin(&own)?;
    rustix::stdio::dup2_stdout(&own)?;
    rustix::stdio::dup2_stderr(&own)?;
    Ok(format!("/dev/pts/{}", terminal::number(master)?))
}

/// Makes a terminal for another process of the container, and has it be that process's standard streams.
pub(super) fn make_for_session(
    size: Option<TerminalSize>,
    report: BorrowedFd<'_>,
) -> Result<(), ChildFailure> {
    let master = open_master()?;
    let make = || -> io::Result<()> {
        become_terminal(master.as_fd(), size)?;
        fdpass::send(report, &[0], &[master.as_fd()]).map(drop)
    };
    make().context(|| "create a terminal".to_owned())
}

fn open_master() -> Result<OwnedFd, ChildFailure> {
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    rustix::fs::open("/dev/pts/ptmx", flags, Mode::empty())
        .context(|| "open /dev/pts/ptmx".to_owned())
}
