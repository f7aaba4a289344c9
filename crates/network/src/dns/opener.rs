//! Creates sockets in containers' namespaces for the resolver, which lacks the privilege to enter them.
//!
//! A request is one byte for the kind of socket, with the namespace. The reply is one byte, with the socket unless it could not be
//! created. The opener has no state and never reads from the network.

use std::{
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
};

use nix::{
    sched::{CloneFlags, setns},
    sys::socket::{AddressFamily, SockFlag, SockType, socket},
};
use parking_lot::Mutex;
use shoal_process::{RecvFlags, SendFlags, receive_with_fds, send_with_fds};

use crate::sys;

#[derive(Debug, Clone, Copy)]
pub(super) struct Kind {
    pub(super) is_tcp: bool,
    pub(super) is_v6: bool,
}

impl Kind {
    /// Creates a non-blocking socket in the calling thread's namespace.
    pub(super) fn open(self) -> io::Result<OwnedFd> {
        let family = if self.is_v6 {
            AddressFamily::Inet6
        } else {
            AddressFamily::Inet
        };
        let kind = if self.is_tcp {
            SockType::Stream
        } else {
            SockType::Datagram
        };
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        Ok(socket(family, kind, flags, None)?)
    }
}

/// The resolver's connection to [`serve`].
#[derive(Debug)]
pub(super) struct Opener(Mutex<UnixStream>);

impl Opener {
    pub(super) fn new(stream: UnixStream) -> Self {
        Self(Mutex::new(stream))
    }

    /// Blocks for some microseconds. An asynchronous call could be cancelled, and leave its socket to the next container.
    pub(super) fn open(&self, namespace: BorrowedFd<'_>, kind: Kind) -> io::Result<OwnedFd> {
        let stream = self.0.lock();
        let request = u8::from(kind.is_tcp) | (u8::from(kind.is_v6) << 1);
        send_with_fds(stream.as_fd(), &[request], &[namespace], SendFlags::empty())?;
        let (_, socket) = receive(&stream)?;
        socket.ok_or_else(|| io::ErrorKind::AddrNotAvailable.into())
    }
}

/// Serves requests on the calling thread, and returns when the resolver has exited.
pub(super) fn serve(stream: &UnixStream) -> io::Result<()> {
    let home = sys::current_namespace()?;
    loop {
        let (request, Some(namespace)) = receive(stream)? else {
            return Ok(());
        };
        let kind = Kind {
            is_tcp: request & 1 != 0,
            is_v6: request & 2 != 0,
        };
        let entered = setns(&namespace, CloneFlags::CLONE_NEWNET);
        let socket = entered.ok().and_then(|()| kind.open().ok());
        // Staying would keep the container's namespace alive.
        setns(&home, CloneFlags::CLONE_NEWNET)?;
        let socket = socket.as_ref().map(AsFd::as_fd);
        send_with_fds(stream.as_fd(), &[0], socket.as_slice(), SendFlags::empty())?;
    }
}

/// Receives one byte and its descriptor. At the end of the stream there is no descriptor.
fn receive(stream: &UnixStream) -> io::Result<(u8, Option<OwnedFd>)> {
    let (mut byte, mut fds) = ([0], Vec::new());
    loop {
        match receive_with_fds(stream.as_fd(), &mut byte, &mut fds, RecvFlags::empty()) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            received => return received.map(|_| (byte[0], fds.pop())),
        }
    }
}
