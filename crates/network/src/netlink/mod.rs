//! Netlink sockets. A socket belongs to the network namespace in which it was opened, so any thread can use it to configure
//! that namespace.
//!
//! The kernel processes a batch during `sendmsg`. All replies are queued when that call returns, so nothing here waits.

mod address;
pub(crate) mod bridge;
mod conntrack;
mod ip;
pub(crate) mod link;
mod listeners;
mod message;
pub(crate) mod neighbour;
pub(crate) mod nft;
pub(crate) mod route;
pub(crate) mod rule;
pub(crate) mod stacked;
pub(crate) mod wireguard;

use std::{
    fmt, io,
    net::IpAddr,
    ops::Add,
    os::fd::{AsRawFd, BorrowedFd, OwnedFd},
    time::{Duration, Instant},
};

use netlink_packet_core::{ErrorBuffer, NLM_F_DUMP, NLM_F_DUMP_INTR, NetlinkBuffer};
use nix::{
    errno::Errno,
    sys::socket::{
        AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, recv, sendto,
        setsockopt, socket, sockopt,
    },
};

pub(crate) use conntrack::{
    Connections,
    flows::{Flow, Phase, Selection, Tuple},
};
pub use ip::Net;
pub(crate) use ip::{header_bytes, octets, parse};
pub(crate) use listeners::Listener;
pub(crate) use message::{Attrs, Batch, Received};

use crate::sys;

/// The error codes for deleting a route, a rule or a neighbour that no longer exists.
pub(crate) const ALREADY_DELETED: &[Errno] = &[Errno::ESRCH, Errno::ENOENT];

const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const NLMSGERR_ATTR_MSG: u16 = 1;
/// A dump answer holds at most 32 KiB; larger reads are never needed (netlink(7), `NLMSG_GOODSIZE`).
const RECEIVE: usize = 64 << 10;
/// 10,000 services with three backends each are one message of 1.6 MB.
const SEND_BUFFER: usize = 64 << 20;
/// The kernel sends an error for each rejected message. With the default size, a large invalid batch would fail with
/// ENOBUFS instead of a useful error.
const RECEIVE_BUFFER: usize = 16 << 20;
/// The number of retries for a dump that is interrupted by a concurrent change.
const DUMP_TRIES: usize = 8;

/// A request that the kernel rejected: its subject, the error, and the kernel's message if there is one.
#[derive(Debug)]
pub struct KernelError {
    object: String,
    errno: Errno,
    text: Option<String>,
}

impl KernelError {
    pub(crate) fn new(object: impl Into<String>, error: &io::Error) -> Self {
        let errno = error.raw_os_error().map_or(Errno::EIO, Errno::from_raw);
        Self {
            object: object.into(),
            errno,
            text: None,
        }
    }

    pub(crate) fn errno(&self) -> Errno {
        self.errno
    }
}

impl fmt::Display for KernelError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.object, self.errno.desc())?;
        self.text.iter().try_for_each(|text| write!(f, " ({text})"))
    }
}

impl std::error::Error for KernelError {}

/// A namespace's configuration other than its nftables tables.
#[derive(Debug, Default)]
pub(crate) struct Routing {
    pub(crate) links: Vec<link::Link>,
    pub(crate) addresses: Vec<(u32, IpAddr, u8)>,
    /// The routes, each with whether Shoal created it.
    pub(crate) routes: Vec<(route::Route, bool)>,
    pub(crate) neighbours: Vec<(u32, IpAddr, link::Mac)>,
}

/// The changes that make the kernel match a desired state.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) batch: Batch,
    /// A description of each difference.
    pub(crate) found: Vec<String>,
}

/// A netlink socket in one network namespace.
#[derive(Debug)]
pub(crate) struct Socket {
    fd: OwnedFd,
    sequence: u32,
    buffer: Vec<u8>,
    pub(crate) work: KernelWork,
}

/// Statistics on netlink requests.
#[derive(Debug, Default, Clone, Copy)]
pub struct KernelWork {
    /// The number of batches that may have changed something.
    pub transactions: u64,
    /// The time that the kernel spent on these batches and on queries.
    pub took: Duration,
}

impl Add for KernelWork {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            transactions: self.transactions + other.transactions,
            took: self.took + other.took,
        }
    }
}

impl Socket {
    /// Opens a socket for links, addresses and routes in the calling thread's namespace.
    pub(crate) fn route() -> io::Result<Self> {
        Self::open(SockProtocol::NetlinkRoute)
    }

    /// Like [`Socket::route`], in another namespace.
    pub(crate) fn route_in(namespace: BorrowedFd<'_>) -> io::Result<Self> {
        sys::in_namespace(namespace, Self::route)?
    }

    /// Opens a socket for `nf_tables` in the calling thread's namespace.
    pub(crate) fn netfilter() -> io::Result<Self> {
        Self::open(SockProtocol::NetlinkNetFilter)
    }

    /// Opens a generic netlink socket in the calling thread's namespace.
    pub(crate) fn generic() -> io::Result<Self> {
        Self::open(SockProtocol::NetlinkGeneric)
    }

    fn open(protocol: SockProtocol) -> io::Result<Self> {
        let fd = socket(
            AddressFamily::Netlink,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            protocol,
        )?;
        sys::enable_netlink_errors(&fd);
        // Without CAP_NET_ADMIN in the initial user namespace the defaults stay, and very large
        // batches fail with EMSGSIZE, which names the batch.
        let _ = setsockopt(&fd, sockopt::SndBufForce, &SEND_BUFFER);
        let _ = setsockopt(&fd, sockopt::RcvBufForce, &RECEIVE_BUFFER);
        Ok(Self {
            fd,
            sequence: 0,
            buffer: vec![0; RECEIVE],
            work: KernelWork::default(),
        })
    }

    pub(crate) fn into_fd(self) -> OwnedFd {
        self.fd
    }

    /// Sends the batch and returns the kernel's errors. rtnetlink applies each message independently. An `nf_tables` batch
    /// is one transaction, so any error rolls all of it back.
    pub(crate) fn transact(&mut self, batch: Batch) -> Vec<KernelError> {
        if batch.is_empty() {
            return Vec::new();
        }
        self.work.transactions += 1;
        self.exchange(batch)
            .map_or_else(|error| vec![error], |(_, errors)| errors)
    }

    /// Sends the batch and returns only the first error, because later errors are its consequences.
    pub(crate) fn apply(&mut self, batch: Batch) -> Result<(), KernelError> {
        self.apply_ignoring(batch, &[])
    }

    /// Like [`Socket::apply`], but treats the `harmless` error codes as success.
    pub(crate) fn apply_ignoring(
        &mut self,
        batch: Batch,
        harmless: &[Errno],
    ) -> Result<(), KernelError> {
        let mut errors = self.transact(batch).into_iter();
        errors
            .find(|error| !harmless.contains(&error.errno))
            .map_or(Ok(()), Err)
    }

    /// Reads the configuration of the socket's namespace.
    pub(crate) fn routing(&mut self) -> Result<Routing, KernelError> {
        Ok(Routing {
            links: self.links()?,
            addresses: self.addresses()?,
            routes: self.routes()?,
            neighbours: self.neighbours()?,
        })
    }

    /// Sends a dump request that has no attributes, and returns the replies.
    fn dump(&mut self, label: &str, kind: u16, fixed: &[u8]) -> Result<Vec<Received>, KernelError> {
        self.query(|batch| {
            batch.message(label.to_owned(), kind, NLM_F_DUMP, fixed);
        })
    }

    /// Sends one query and returns the replies. With `NLM_F_DUMP`, it returns the whole dump.
    pub(crate) fn query(&mut self, ask: impl Fn(&mut Batch)) -> Result<Vec<Received>, KernelError> {
        let mut tries = 0;
        loop {
            let mut batch = Batch::default();
            ask(&mut batch);
            match self.exchange(batch) {
                Ok((answers, errors)) => {
                    return errors.into_iter().next().map_or(Ok(answers), Err);
                }
                Err(error) if error.errno == Errno::EINTR && tries < DUMP_TRIES => tries += 1,
                Err(error) => return Err(error),
            }
        }
    }

    fn exchange(
        &mut self,
        mut batch: Batch,
    ) -> Result<(Vec<Received>, Vec<KernelError>), KernelError> {
        batch.close();
        let first = self.sequence.wrapping_add(1);
        let count = u32::try_from(batch.labels.len()).expect("fewer than 2^32 messages");
        self.sequence = self.sequence.wrapping_add(count);
        number(&mut batch.bytes, first);
        let whole = |errno| KernelError {
            object: batch
                .labels
                .iter()
                .find(|label| !label.is_empty())
                .map_or_else(String::new, ToString::to_string),
            errno,
            text: None,
        };
        let kernel = NetlinkAddr::new(0, 0);
        let started = Instant::now();
        let fd = self.fd.as_raw_fd();
        // The kernel processes the whole batch during this call.
        let sent = sendto(fd, &batch.bytes, &kernel, MsgFlags::empty());
        self.work.took += started.elapsed();
        sent.map_err(whole)?;

        let (mut answers, mut errors, mut interrupted) = (Vec::new(), Vec::new(), false);
        loop {
            let length = match recv(
                self.fd.as_raw_fd(),
                &mut self.buffer,
                MsgFlags::MSG_DONTWAIT,
            ) {
                Ok(length) => length,
                Err(Errno::EAGAIN) => break,
                Err(Errno::EINTR) => continue,
                Err(errno) => return Err(whole(errno)),
            };
            for message in messages(&self.buffer[..length]) {
                let index = message.sequence_number().wrapping_sub(first);
                if index >= count {
                    continue;
                }
                interrupted |= message.flags() & NLM_F_DUMP_INTR != 0;
                match message.message_type() {
                    NLMSG_DONE => {}
                    NLMSG_ERROR => {
                        let label = &batch.labels[index as usize];
                        errors.extend(refusal(label, message.flags(), message.payload()));
                    }
                    kind => answers.push(Received {
                        kind,
                        payload: message.payload().to_vec(),
                    }),
                }
            }
        }
        if interrupted {
            Err(whole(Errno::EINTR))
        } else {
            Ok((answers, errors))
        }
    }
}

fn messages(mut bytes: &[u8]) -> impl Iterator<Item = NetlinkBuffer<&[u8]>> {
    std::iter::from_fn(move || {
        let message = NetlinkBuffer::new(bytes).ok()?;
        let length = message.length() as usize;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(message)
    })
}

/// Gives the messages in `bytes` consecutive sequence numbers from `first` on.
fn number(bytes: &mut [u8], first: u32) {
    let (mut at, mut sequence) = (0, first);
    while let Some(length) = bytes.get(at..at + 4).and_then(|b| b.try_into().ok()) {
        bytes[at + 8..at + 12].copy_from_slice(&sequence.to_ne_bytes());
        sequence = sequence.wrapping_add(1);
        at += u32::from_ne_bytes(length) as usize;
    }
}

fn refusal(label: &str, flags: u16, payload: &[u8]) -> Option<KernelError> {
    let reply = ErrorBuffer::new(payload, flags).ok()?;
    if reply.code() == 0 {
        return None;
    }
    let text = Attrs::of(reply.extended_ack().unwrap_or_default()).text(NLMSGERR_ATTR_MSG);
    Some(KernelError {
        object: label.to_owned(),
        errno: Errno::from_raw(-reply.code()),
        text: text.map(str::to_owned),
    })
}
