//! Clones a process into a running container.

use std::fs;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use nix::sched::{CloneFlags, setns};
use rustix::process::{Pid, PidfdFlags, WaitId, WaitIdOptions, pidfd_open, waitid};

use super::container::UNKNOWN_CODE;
use super::log::note;
use crate::child::ChildFailure;
use crate::paths::ContainerPaths;
use crate::plan::Confinement;
use crate::protocol::Failure;
use crate::sys::fdpass;
use crate::sys::process::{self, Cloned, clone_child};

/// Reads the saved settings that exec processes inherit from the container's first process.
pub(super) fn confinement(own: &ContainerPaths) -> Result<Confinement, Failure> {
    let path = own.confinement();
    let text = fs::read(&path).map_err(|error| {
        Failure::State(format!(
            "the container was created by an earlier release that did not save {}: {error}; recreate it to run commands in it",
            path.display()
        ))
    })?;
    serde_json::from_slice(&text)
        .map_err(|error| Failure::Step(format!("failed to read {}: {error}", path.display())))
}

/// Clones a child process into a v2 cgroup and into an existing PID namespace, which is identified by a process or a namespace
/// file. `flags` selects the new namespaces to create for the child.
pub(super) fn clone_inside(
    pids_of: BorrowedFd<'_>,
    flags: u64,
    directory: Option<BorrowedFd<'_>>,
) -> Result<io::Result<Cloned>, Failure> {
    if crate::is_in_user_namespace() {
        return Ok(clone_through_helper(pids_of, flags, directory));
    }

    // Joining a PID namespace affects only future children. The supervisor switches back to its own namespace right after the
    // clone.
    let join = |of: BorrowedFd<'_>| setns(of, CloneFlags::CLONE_NEWPID).map_err(io::Error::from);
    let home = fs::File::open("/proc/self/ns/pid")
        .map_err(|error| failed("open the supervisor's pid namespace", error))?;
    join(pids_of).map_err(|error| failed("join a pid namespace", error))?;
    let cloned = clone_child(flags, directory);
    if matches!(cloned, Ok(Cloned::Child)) {
        return Ok(cloned);
    }
    if let Err(error) = join(home.as_fd()) {
        // If this process stayed in that namespace, it would create new containers inside it. Exit instead; the next supervisor
        // adopts the running containers.
        note(&format!(
            "failed to leave a container's pid namespace: {error}"
        ));
        process::exit_now(1);
    }
    Ok(cloned)
}

/// Like [`clone_inside`], for a supervisor that may lack the privilege to return to its own PID
/// namespace. A helper joins the namespace instead, and clones the process as its sibling.
fn clone_through_helper(
    pids_of: BorrowedFd<'_>,
    flags: u64,
    directory: Option<BorrowedFd<'_>>,
) -> io::Result<Cloned> {
    // The pipe carries the PID, or a negative error number.
    let (mut reader, mut writer) = io::pipe()?;
    let Cloned::Parent { pidfd: helper, .. } = clone_child(0, None)? else {
        let joined = setns(pids_of, CloneFlags::CLONE_NEWPID).map_err(io::Error::from);
        let flags = flags | libc::CLONE_PARENT as u64;
        let result = match joined.and_then(|()| clone_child(flags, directory)) {
            Ok(Cloned::Child) => return Ok(Cloned::Child),
            Ok(Cloned::Parent { pid, .. }) => pid.cast_signed(),
            Err(error) => -error.raw_os_error().unwrap_or(libc::EIO),
        };
        let _ = writer.write_all(&result.to_ne_bytes());
        process::exit_now(0)
    };

    drop(writer);
    rustix::io::retry_on_intr(|| waitid(WaitId::PidFd(helper.as_fd()), WaitIdOptions::EXITED))?;
    let mut result = [0; 4];
    reader.read_exact(&mut result)?;

    let result = i32::from_ne_bytes(result);
    let pid = Pid::from_raw(result.max(0)).ok_or_else(|| io::Error::from_raw_os_error(-result))?;
    // The PID cannot be reused, because this process has not reaped it.
    let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
    Ok(Cloned::Parent {
        pid: result.cast_unsigned(),
        pidfd,
    })
}

/// The messages that a process sends before it executes its command: a failure, or the master side of its terminal.
pub(super) struct Report {
    pub(super) socket: OwnedFd,
    text: Vec<u8>,
    pub(super) fds: Vec<OwnedFd>,
}

impl Report {
    /// Creates a non-blocking report, and the child's end of its socket.
    pub(super) fn pair() -> Result<(Self, OwnedFd), Failure> {
        let (ours, theirs) =
            UnixStream::pair().map_err(|error| failed("create a socket", error))?;
        let configured = ours.set_nonblocking(true);
        configured.map_err(|error| failed("configure a socket", error))?;
        let report = Self {
            socket: ours.into(),
            text: Vec::new(),
            fds: Vec::new(),
        };
        Ok((report, theirs.into()))
    }

    /// Reads the available data. Returns `false` at the end of the stream.
    pub(super) fn read(&mut self) -> bool {
        let mut buffer = [0; 4096];
        loop {
            let before = self.fds.len();
            match fdpass::receive(self.socket.as_fd(), &mut buffer, &mut self.fds) {
                Ok(0) => return false,
                // This byte has no meaning. It was sent only to pass a file descriptor.
                Ok(_) if self.fds.len() > before => {}
                Ok(count) => self.text.extend_from_slice(&buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return error.kind() == io::ErrorKind::WouldBlock,
            }
        }
    }

    /// Returns the reason why the command was not started.
    pub(super) fn failure(&self) -> Option<Failure> {
        serde_json::from_slice::<ChildFailure>(&self.text)
            .ok()
            .map(Failure::from)
    }
}

/// Reaps a child and returns its exit code, or `None` if it still runs.
pub(super) fn reap(child: &OwnedFd, what: impl std::fmt::Display) -> Option<i32> {
    process::wait(child.as_fd()).unwrap_or_else(|error| {
        note(&format!("failed to wait for {what}: {error}"));
        Some(UNKNOWN_CODE)
    })
}

pub(super) fn failed(what: &str, error: impl std::fmt::Display) -> Failure {
    Failure::Step(format!("failed to {what}: {error}"))
}

impl From<ChildFailure> for Failure {
    fn from(failure: ChildFailure) -> Self {
        Self::Start {
            message: failure.message,
            exit_code: failure.exit_code,
        }
    }
}
