//! The messages between the daemon and a proxy process. The two can be of different releases.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use nix::sys::stat::fstat;
use serde::{Deserialize, Serialize};

/// The first argument for which the program must call [`proxy_main`](crate::proxy_main).
pub const PROXY_PROCESS: &str = "ipv6-proxy";
/// The first part of the control sockets' names.
pub(super) const ROLE: &str = "proxy";

pub(super) type Channel = shoal_process::Channel<Message>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Message {
    /// Passes the [`Sockets`] to a new process. A process also sends it on each control connection, without the sockets if it
    /// is retired.
    Sockets,
    /// Tells the process to close the sockets, and to exit after its last connection.
    Retire,
}

/// The non-blocking listening sockets.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) tcp: OwnedFd,
    pub(super) udp: OwnedFd,
}

impl Sockets {
    pub(super) fn from_fds(fds: Vec<OwnedFd>) -> Option<Self> {
        let [tcp, udp] = <[OwnedFd; 2]>::try_from(fds).ok()?;
        Some(Self { tcp, udp })
    }

    pub(super) fn fds(&self) -> Vec<BorrowedFd<'_>> {
        vec![self.tcp.as_fd(), self.udp.as_fd()]
    }

    /// Returns whether both are descriptors of the same sockets.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let inode = |sockets: &Self| fstat(&sockets.tcp).map(|file| file.st_ino);
        inode(self) == inode(other)
    }
}
