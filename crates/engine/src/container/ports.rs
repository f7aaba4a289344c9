//! Reserves the host ports that are published for a container.
//!
//! The kernel forwards connections to the container, so no socket is needed to serve them. A socket is bound to each port anyway:
//! that picks a free number if none was requested, and prevents conflicts with other processes in both directions.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    os::fd::OwnedFd,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use shoal_network::{self as datapath, HostPort, hold_port_at, host_addresses_overlap};
use shoal_types::spec::Protocol;

use crate::blueprint::PortBinding;

#[derive(Debug, thiserror::Error)]
pub enum PortError {
    #[error("failed to bind host port {}/{}", shown(binding), binding.protocol.as_str())]
    Taken {
        binding: PortBinding,
        #[source]
        source: io::Error,
    },
    #[error(
        "failed to publish port {target}/sctp: SCTP ports are not allocated automatically; set one with published="
    )]
    Unnamed { target: u16 },
}

fn shown(binding: &PortBinding) -> String {
    let any = Ipv4Addr::UNSPECIFIED.into();
    SocketAddr::new(binding.host_ip.unwrap_or(any), binding.published).to_string()
}

/// A container's reserved ports. Dropping it releases them.
#[derive(Debug, Default)]
pub struct Held {
    container: String,
    pub(super) ports: Vec<PortBinding>,
    _sockets: Vec<OwnedFd>,
}

/// The reserved ports of all containers.
#[derive(Debug, Default)]
pub struct Holders(Mutex<Vec<Weak<Held>>>);

impl Holders {
    /// Reserves ports for a container.
    pub(super) fn hold(
        &self,
        container: &str,
        wanted: &[PortBinding],
    ) -> Result<Arc<Held>, PortError> {
        let taken: Vec<_> = wanted.iter().map(hold).collect::<Result<_, _>>()?;
        let (ports, sockets): (Vec<_>, Vec<_>) = taken.into_iter().unzip();
        let held = Arc::new(Held {
            container: container.to_owned(),
            ports,
            _sockets: sockets.into_iter().flatten().collect(),
        });
        let mut all = self.0.lock();
        all.retain(|held| held.strong_count() > 0);
        all.push(Arc::downgrade(&held));
        Ok(held)
    }

    /// Returns Docker's error message if another container has reserved the port.
    pub(super) fn conflict(&self, wanted: &PortBinding) -> Option<String> {
        let is_match = |port: &PortBinding| {
            host_port(port) == host_port(wanted)
                && host_addresses_overlap(port.host_ip, wanted.host_ip)
        };
        let holder = self.find(is_match)?;
        Some(format!(
            "Bind for {} failed: port is already allocated: container {holder} has it",
            shown(wanted)
        ))
    }

    /// Returns the name of the container that has reserved a port, on any address.
    pub fn of(&self, wanted: HostPort) -> Option<String> {
        self.find(|port| host_port(port) == wanted)
    }

    fn find(&self, is_match: impl Fn(&PortBinding) -> bool) -> Option<String> {
        let all = self.0.lock();
        let mut held = all.iter().filter_map(Weak::upgrade);
        let holder = held.find(|held| held.ports.iter().any(&is_match))?;
        Some(holder.container.clone())
    }
}

/// Binds the port, or a free one from `net.ipv4.ip_local_port_range` (ip(7)) if it has no number. Returns the binding with its
/// number, and the socket that reserves it. SCTP ports have no socket.
pub(crate) fn hold(wanted: &PortBinding) -> Result<(PortBinding, Option<OwnedFd>), PortError> {
    if wanted.protocol == Protocol::Sctp && !datapath::rootless::is_active() {
        return match wanted.published {
            0 => Err(PortError::Unnamed {
                target: wanted.target,
            }),
            // Many kernels do not support SCTP sockets.
            _ => Ok((wanted.clone(), None)),
        };
    }
    let hold = |port| hold_port_at(wanted.host_ip, (wanted.protocol, port));
    let others = wanted.published.saturating_add(1)..=wanted.last;
    let mut bound = hold(wanted.published);
    for other in others {
        if bound.is_ok() {
            break;
        }
        bound = hold(other).or(bound);
    }
    let (socket, published) = bound.map_err(|source| PortError::Taken {
        binding: wanted.clone(),
        source,
    })?;
    // A range collapses to the chosen port, so that the container keeps it across daemon restarts.
    let port = PortBinding {
        published,
        last: published,
        ..wanted.clone()
    };
    Ok((port, Some(socket)))
}

/// Converts a binding to the datapath's type.
pub fn host_port(binding: &PortBinding) -> HostPort {
    (binding.protocol, binding.published)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    fn port(protocol: Protocol, published: u16) -> PortBinding {
        PortBinding {
            protocol,
            target: 80,
            host_ip: None,
            published,
            last: published,
        }
    }

    #[test]
    fn a_port_is_chosen_and_is_nobody_elses_until_it_is_given_up() {
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            let listen = |addr: &str, port| match protocol {
                Protocol::Tcp => TcpListener::bind((addr, port)).map(drop),
                _ => UdpSocket::bind((addr, port)).map(drop),
            };
            let (chosen, held) = hold(&port(protocol, 0)).expect("some port is free");
            assert_ne!(chosen.published, 0);
            for addr in ["127.0.0.1", "0.0.0.0", "::"] {
                listen(addr, chosen.published).expect_err("it is held");
            }
            drop(held);
            listen("127.0.0.1", chosen.published).expect("it was given up");
        }
    }

    #[test]
    fn a_port_without_an_address_conflicts_with_both_families() {
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            let holders = Holders::default();
            let at = |host_ip: &str, published| PortBinding {
                host_ip: host_ip.parse().ok(),
                ..port(protocol, published)
            };
            let v6 = holders.hold("six", &[at("::", 0)]).expect("a free port");
            let number = v6.ports[0].published;
            for (host_ip, conflicts) in [("", true), ("::1", true), ("0.0.0.0", false)] {
                let wanted = at(host_ip, number);
                assert_eq!(holders.conflict(&wanted).is_some(), conflicts, "{wanted:?}");
                assert_eq!(hold(&wanted).is_err(), conflicts, "{wanted:?}");
            }
        }
    }

    #[test]
    fn another_programs_port_is_left_to_it() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("some port is free");
        let taken = listener.local_addr().expect("it is bound").port();
        let error = hold(&port(Protocol::Tcp, taken)).expect_err("it is taken");
        assert_eq!(
            shoal_types::text::error_chain(&error),
            format!(
                "failed to bind host port 0.0.0.0:{taken}/tcp: Address already in use (os error 98)"
            )
        );
    }

    #[test]
    fn who_has_a_port_is_known_until_it_is_given_up() {
        let holders = Holders::default();
        let held = holders.hold("web", &[port(Protocol::Tcp, 0)]);
        let held = held.expect("some port is free");
        let number = held.ports[0].published;
        let at = |protocol, host_ip| PortBinding {
            host_ip,
            ..port(protocol, number)
        };
        let wanted = at(Protocol::Tcp, Some(Ipv4Addr::LOCALHOST.into()));
        assert_eq!(
            holders.conflict(&wanted),
            Some(format!(
                "Bind for 127.0.0.1:{number} failed: port is already allocated: container web has it"
            ))
        );
        assert_eq!(holders.conflict(&at(Protocol::Udp, None)), None);
        drop(held);
        assert_eq!(holders.conflict(&wanted), None);
    }
}
