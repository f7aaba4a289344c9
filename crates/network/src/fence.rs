//! Cuts a container off from all networks when its lease expires, even if no daemon runs.
//!
//! A table in the container's namespace drops all traffic except loopback, unless its rules
//! name an element of the set `leases`. The kernel removes those elements after a timeout.
//!
//! A timeout is relative, so a daemon that is frozen just before it adds an element would extend a
//! lease that has long expired. The rules therefore name a new element only after the clock has
//! shown that the element was added in time.

use std::{io, os::fd::BorrowedFd, time::Duration};

use nix::{errno::Errno, sys::stat::fstat};

use crate::{
    netlink::{
        KernelError, Socket,
        nft::{Chain, Data, Expr, Field, Hook, Set, Table, Transaction},
    },
    sys,
};

const LEASES: &str = "leases";
/// The key that closes the fence, because `leases` never has it.
const CLOSED: u32 = 0;
/// The key of a new fence.
const INITIAL: u32 = 1;
/// The time that adding an element may take. The fence closes up to this much too early.
const SLACK: Duration = Duration::from_secs(1);

/// The fence of one container. Its methods block.
#[derive(Debug)]
pub struct Fence {
    socket: Socket,
    table: Table,
}

impl Fence {
    /// Fails for the host's namespace, whose traffic must never be dropped.
    pub fn of(namespace: BorrowedFd<'_>) -> io::Result<Self> {
        if fstat(namespace)?.st_ino == fstat(sys::current_namespace()?)?.st_ino {
            return Err(io::Error::other("the container uses the host's network"));
        }

        Ok(Self {
            socket: sys::in_namespace(namespace, Socket::netfilter)??,
            table: table(),
        })
    }

    /// Creates the fence, and leaves it open for `initial`. An existing fence is not changed.
    pub fn install(&mut self, initial: Duration) -> io::Result<()> {
        let created = self.change(|change| {
            change.require_new_table();
            change.create_table();
            if !initial.is_zero() {
                change.add_expiring(LEASES, &INITIAL.to_ne_bytes(), initial);
            }
        });
        ignoring(Errno::EEXIST, created)
    }

    /// Lets traffic pass until `now` returns `deadline`. Returns `false` and changes nothing if
    /// that time is too close.
    pub fn open_until(
        &mut self,
        deadline: Duration,
        now: impl Fn() -> Duration,
    ) -> io::Result<bool> {
        let latest = now() + SLACK;
        let timeout = deadline.saturating_sub(latest);
        if timeout.is_zero() {
            return Ok(false);
        }

        // An element lives for seconds, so the low bits of the time make its key unique.
        let key = u32::try_from(latest.as_micros() % (1 << 31)).map_err(io::Error::other)?;
        let key = key + INITIAL + 1;
        let added = self.change(|change| change.add_expiring(LEASES, &key.to_ne_bytes(), timeout));
        added.map_err(io::Error::other)?;

        if now() > latest {
            return Ok(false);
        }
        self.select(key).map(|()| true)
    }

    /// Drops traffic from now on.
    pub fn close(&mut self) -> io::Result<()> {
        self.select(CLOSED)
    }

    /// Lets traffic pass without a lease.
    pub fn remove(&mut self) -> io::Result<()> {
        let mut change = Transaction::new(&self.table);
        change.delete_table();
        ignoring(Errno::ENOENT, self.socket.apply(change.finish()))
    }

    fn select(&mut self, key: u32) -> io::Result<()> {
        let selected = self.change(|change| {
            for chain in chains(key) {
                change.replace_rules(&chain);
            }
        });
        selected.map_err(io::Error::other)
    }

    fn change(&mut self, build: impl FnOnce(&mut Transaction<'_>)) -> Result<(), KernelError> {
        let mut change = Transaction::new(&self.table);
        build(&mut change);
        self.socket.apply(change.finish())
    }
}

fn ignoring(harmless: Errno, result: Result<(), KernelError>) -> io::Result<()> {
    match result {
        Err(error) if error.errno() != harmless => Err(io::Error::other(error)),
        _ => Ok(()),
    }
}

fn table() -> Table {
    Table {
        name: "shoal-lease".to_owned(),
        sets: vec![Set::new(LEASES, &[Field::Mark], Data::Expiring)],
        chains: chains(INITIAL),
    }
}

/// Returns the chains that let traffic pass while `leases` has `key`.
fn chains(key: u32) -> Vec<Chain> {
    let rules = |loopback| {
        vec![
            vec![loopback, Expr::Accept],
            vec![Expr::Constant(key), Expr::In(LEASES), Expr::Accept],
            vec![Expr::Drop],
        ]
    };

    vec![
        Chain::filter("input", Hook::Input, 0, rules(Expr::From("lo"))),
        Chain::filter("output", Hook::Output, 0, rules(Expr::To("lo"))),
    ]
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, net::UdpSocket, os::fd::AsFd, process::Command, thread, time::Instant};

    use super::*;

    const LONG: Duration = Duration::from_mins(1);

    /// Returns a closed fence, and a function that reports whether a packet passes `interface`.
    fn fenced(interface: &str) -> (Fence, impl Fn() -> bool) {
        let (namespace, socket) = sys::in_new_namespace(|| {
            let rename = ["link", "set", "lo", "name", interface, "up"];
            assert!(Command::new("ip").args(rename).status()?.success());
            Ok((sys::current_namespace()?, UdpSocket::bind("127.0.0.1:7")?))
        })
        .unwrap();

        let mut fence = Fence::of(namespace.as_fd()).unwrap();
        fence.install(Duration::ZERO).unwrap();
        (fence, move || socket.send_to(b"x", "127.0.0.1:7").is_ok())
    }

    #[test]
    #[ignore = "needs root"]
    fn the_kernel_blocks_traffic_when_the_lease_of_a_node_expires() {
        let (mut fence, passes) = fenced("eth0");
        assert!(!passes());

        let (began, deadline) = (Instant::now(), Duration::from_secs(3));
        assert!(fence.open_until(deadline, || began.elapsed()).unwrap());
        assert!(passes());
        thread::sleep(deadline.saturating_sub(began.elapsed()));
        assert!(!passes());

        fence.install(LONG).unwrap();
        assert!(!passes(), "a restarted daemon must not open the fence");
        fence.remove().unwrap();
        assert!(passes());
    }

    #[test]
    #[ignore = "needs root"]
    fn renewing_a_lease_too_late_does_not_unblock_the_network() {
        let (mut fence, passes) = fenced("eth0");
        let clock = Cell::new(Duration::ZERO);

        assert!(!fence.open_until(LONG, || clock.replace(LONG)).unwrap());
        assert!(!passes());
    }

    #[test]
    #[ignore = "needs root"]
    fn cutting_off_a_container_does_not_block_loopback_traffic() {
        let (_fence, passes) = fenced("lo");
        assert!(passes());

        let own = sys::in_new_namespace(|| Fence::of(sys::current_namespace()?.as_fd()));
        assert!(own.unwrap_err().to_string().contains("host's network"));
    }
}
