//! The terminal of a container's program.

use std::fs;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, ptsname, unlockpt};

use super::failure::{ChildFailure, Context};
use super::rootfs;
use crate::sys::terminal::{self, TerminalSize};
use crate::sys::{fdpass, process};

/// Creates a terminal in the container's devpts, as the controlling terminal and as `/dev/console`, like Docker. Its master
/// side is sent to `relay`.
pub(super) fn make(
    relay: BorrowedFd<'_>,
    size: Option<TerminalSize>,
) -> Result<fs::File, ChildFailure> {
    let master = open_master()?;
    let what = "create a terminal";
    // Opened before the relay reads, because a terminal that is not open reads as ended.
    let own = open_controlling(master.as_fd(), size).context(what)?;
    let name = name_of(master.as_fd()).context(what)?;
    rootfs::mount_console(&name)?;
    fdpass::send(relay, &[0], &[master.as_fd()]).context(what)?;
    Ok(own.into())
}

/// Creates a terminal as this process's standard streams, and sends its master side and its name in the container to the
/// caller of the OCI runtime. The first process's terminal is also the console.
pub(super) fn make_for_caller(
    caller: BorrowedFd<'_>,
    size: Option<TerminalSize>,
    is_first: bool,
) -> Result<(), ChildFailure> {
    let master = open_master()?;
    let what = "create a terminal";
    let name = become_terminal(master.as_fd(), size).context(what)?;
    if is_first {
        rootfs::mount_console(&name)?;
    }
    fdpass::send(caller, name.as_bytes(), &[master.as_fd()])
        .map(drop)
        .context(what)
}

/// Makes the terminal behind a master this process's standard streams, and returns its name.
fn become_terminal(master: BorrowedFd<'_>, size: Option<TerminalSize>) -> io::Result<String> {
    let own = open_controlling(master, size)?;
    process::set_stdio(&own, &own, &own)?;
    name_of(master)
}

/// Opens the terminal behind a master as this process's controlling terminal.
fn open_controlling(master: BorrowedFd<'_>, size: Option<TerminalSize>) -> io::Result<OwnedFd> {
    unlockpt(master)?;
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let own = ioctl_tiocgptpeer(master, flags)?;
    rustix::process::ioctl_tiocsctty(&own)?;
    if let Some(size) = size {
        terminal::set_size(master, size)?;
    }
    Ok(own)
}

fn name_of(master: BorrowedFd<'_>) -> io::Result<String> {
    Ok(ptsname(master, Vec::new())?.to_string_lossy().into_owned())
}

/// Creates a terminal as the standard streams of an additional process in the container.
pub(super) fn make_for_session(
    size: Option<TerminalSize>,
    report: BorrowedFd<'_>,
) -> Result<(), ChildFailure> {
    let master = open_master()?;
    let make = || -> io::Result<()> {
        become_terminal(master.as_fd(), size)?;
        fdpass::send(report, &[0], &[master.as_fd()]).map(drop)
    };
    make().context("create a terminal")
}

fn open_master() -> Result<OwnedFd, ChildFailure> {
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    rustix::fs::open("/dev/pts/ptmx", flags, Mode::empty()).context("open /dev/pts/ptmx")
}
