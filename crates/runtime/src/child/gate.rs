//! Lets the supervisor create a container's cgroups and files while its process begins the setup.

use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};

use crate::cgroup::Cgroup;
use crate::sys::process;

/// Holds a cloned process back until the supervisor opens it. Create it right before the clone.
/// It opens twice: when the cgroups have their limits, and when the state directory is complete.
pub(crate) struct Gate(PipeReader, PipeWriter);

/// The cloned process's side of a [`Gate`].
pub(crate) struct ClosedGate(PipeReader);

impl Gate {
    pub(crate) fn new() -> io::Result<Self> {
        io::pipe().map(|(reader, writer)| Self(reader, writer))
    }

    /// Lets the process continue. This also succeeds if it has exited.
    pub(crate) fn open(&self) -> io::Result<()> {
        (&self.1).write_all(&[1])
    }

    pub(crate) fn in_child(self) -> ClosedGate {
        ClosedGate(self.0)
    }
}

impl ClosedGate {
    /// Waits for the first opening, and returns those of `all` groups that the process must join.
    pub(crate) fn await_cgroups(&self, all: Cgroup) -> Cgroup {
        self.pass();
        all.without_read_only()
    }

    /// Waits for the second opening.
    pub(crate) fn await_files(self) {
        self.pass();
    }

    /// Waits until the gate opens. Exits if the supervisor has died or given up.
    fn pass(&self) {
        if (&self.0).read_exact(&mut [0]).is_err() {
            process::exit_now(128);
        }
    }
}

impl AsFd for ClosedGate {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
