//! Delays Ethernet frames between two interfaces, so that TCP sees the round trip. It replaces
//! netem, which some kernels lack.

use std::{
    os::fd::{AsRawFd as _, OwnedFd},
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use nix::{
    ifaddrs::getifaddrs,
    libc, setsockopt_impl,
    sys::socket::{
        AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, bind, recv, send, setsockopt,
        socket,
        sockopt::{RcvBufForce, SetBool},
    },
};

/// The largest frame with segmentation offload, and its header.
const MAX_FRAME: usize = 128 << 10;
const SOCKET_BUFFER: usize = 64 << 20;
/// The option's number in packet(7).
const PACKET_VNET_HDR: libc::c_int = 15;

/// Passes the offload state of each frame, so that large frames need not be split.
#[derive(Debug, Clone, Copy)]
struct OffloadHeader;
setsockopt_impl!(
    OffloadHeader,
    libc::SOL_PACKET,
    PACKET_VNET_HDR,
    bool,
    SetBool
);

/// Connects two interfaces of this thread's network namespace, until they are deleted.
pub(super) fn start(interfaces: [&str; 2], one_way: Duration) -> Result<()> {
    let (first, second) = (open(interfaces[0])?, open(interfaces[1])?);
    for (from, to) in [(first.clone(), second.clone()), (second, first)] {
        let (sender, in_flight) = mpsc::channel::<(Instant, Vec<u8>)>();
        thread::spawn(move || {
            let mut buffer = vec![0; MAX_FRAME];
            while let Ok(length) = recv(from.as_raw_fd(), &mut buffer, MsgFlags::empty())
                && sender
                    .send((Instant::now() + one_way, buffer[..length].to_vec()))
                    .is_ok()
            {}
        });

        thread::spawn(move || {
            for (arrival, frame) in in_flight {
                thread::sleep(arrival.saturating_duration_since(Instant::now()));
                // A frame that cannot be sent is lost, as on a real link.
                let _ = send(to.as_raw_fd(), &frame, MsgFlags::empty());
            }
        });
    }
    Ok(())
}

fn open(interface: &str) -> Result<Arc<OwnedFd>> {
    let mut addresses = getifaddrs()?.filter(|entry| entry.interface_name == interface);
    let address = addresses.find_map(|entry| entry.address?.as_link_addr().copied());
    let address = address.with_context(|| format!("there is no interface {interface}"))?;

    let (family, flags) = (AddressFamily::Packet, SockFlag::SOCK_CLOEXEC);
    let socket = socket(family, SockType::Raw, flags, SockProtocol::EthAll)?;
    setsockopt(&socket, OffloadHeader, &true)?;
    setsockopt(&socket, RcvBufForce, &SOCKET_BUFFER)?;
    bind(socket.as_raw_fd(), &address)?;
    Ok(Arc::new(socket))
}
