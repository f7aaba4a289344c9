//! Parses address flags, and finds the addresses of this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use nix::{ifaddrs::getifaddrs, net::if_::InterfaceFlags, sys::socket::SockaddrStorage};
use shoal_engine::datapath::bridge_names;

use crate::directories::layout::INSTANCE_LEN;

/// The default cluster port, as in Docker.
pub(crate) const CLUSTER_PORT: u16 = 2377;
/// The default of `--listen-addr`.
pub(crate) const DEFAULT_LISTEN: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), CLUSTER_PORT);

/// Addresses that are reserved for documentation (RFC 5737 and 3849), used to look up the default route. Nothing is sent to
/// them.
const REMOTE_HOSTS: [&str; 2] = ["192.0.2.1:9", "[2001:db8::1]:9"];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AddressError {
    /// This message must match Docker's, because Docker's client recognizes it and adds a hint.
    #[error("could not find the system's IP address")]
    None,
    #[error(
        "could not choose an IP address to advertise since this system has multiple addresses ({list})"
    )]
    Several { list: String },
    #[error(
        "{text:?} is not an IP address or the name of an interface that has an IP address ({flag})"
    )]
    Unknown { flag: &'static str, text: String },
    /// Docker's message.
    #[error("interface {interface} has more than one IPv{version} address ({first} and {second})")]
    Ambiguous {
        interface: String,
        version: u8,
        first: IpAddr,
        second: IpAddr,
    },
    #[error("{text:?}: the port is not a number from 1 to 65535 ({flag})")]
    Port { flag: &'static str, text: String },
    #[error(
        "this machine has no address {ip} ({flag}); it has {list}. If other nodes reach it at {ip} through NAT, also \
         set --data-path-addr to a local address"
    )]
    NotLocal {
        flag: &'static str,
        ip: IpAddr,
        list: String,
    },
    #[error("{text:?}: other nodes cannot connect to an unspecified address ({flag})")]
    Unspecified { flag: &'static str, text: String },
}

/// Resolves the value of `flag`, which is an address or an interface with an optional port. If the value is empty, this returns
/// the source address for reaching one of the hosts in `toward`, or else that of the default route.
pub(crate) fn resolve<'a>(
    flag: &'static str,
    text: &str,
    default_port: u16,
    toward: impl IntoIterator<Item = &'a str>,
) -> Result<SocketAddr, AddressError> {
    let (host, port) = split(flag, text, default_port)?;
    let ip = if host.is_empty() {
        default_address(toward)?
    } else {
        resolve_host(flag, host, text)?
    };
    if ip.is_unspecified() {
        return Err(AddressError::Unspecified {
            flag,
            text: text.to_owned(),
        });
    }
    Ok(SocketAddr::new(ip, port))
}

/// Resolves `--listen-addr`, which may also be an unspecified address.
pub(crate) fn listening(text: &str) -> Result<SocketAddr, AddressError> {
    const FLAG: &str = "--listen-addr";
    let (host, port) = split(FLAG, text, CLUSTER_PORT)?;
    Ok(SocketAddr::new(resolve_host(FLAG, host, text)?, port))
}

fn resolve_host(flag: &'static str, host: &str, text: &str) -> Result<IpAddr, AddressError> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(ip);
    }
    let all = getifaddrs().map_err(|_| AddressError::None)?;
    let own = all.filter(|entry| entry.interface_name == host);
    only_address(host, own.filter_map(|entry| ip_of(entry.address?)))?.ok_or_else(|| {
        AddressError::Unknown {
            flag,
            text: text.to_owned(),
        }
    })
}

/// Returns an interface's only IPv4 address, or else its only IPv6 address, as Docker does.
fn only_address(
    interface: &str,
    addresses: impl Iterator<Item = IpAddr>,
) -> Result<Option<IpAddr>, AddressError> {
    let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = addresses.partition(IpAddr::is_ipv4);
    let several = |version, first, second| AddressError::Ambiguous {
        interface: interface.to_owned(),
        version,
        first,
        second,
    };
    match (v4.as_slice(), v6.as_slice()) {
        ([first, second, ..], _) => Err(several(4, *first, *second)),
        (_, [first, second, ..]) => Err(several(6, *first, *second)),
        (of_one, of_other) => Ok(of_one.first().or_else(|| of_other.first()).copied()),
    }
}

/// Returns the IP address, unless it is a link-local IPv6 address.
fn ip_of(address: SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
    let v6 = address
        .as_sockaddr_in6()
        .map(nix::sys::socket::SockaddrIn6::ip);
    v4.or_else(|| v6.filter(|ip| !ip.is_unicast_link_local()).map(IpAddr::V6))
}

fn split<'a>(
    flag: &'static str,
    text: &'a str,
    default_port: u16,
) -> Result<(&'a str, u16), AddressError> {
    // An IPv6 address with a port needs brackets.
    let bare = text.parse::<IpAddr>().is_ok() || !text.contains(':');
    if bare {
        return Ok((text, default_port));
    }
    let in_brackets = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    if let Some(host) = in_brackets {
        return Ok((host, default_port));
    }
    let (host, port) = text.rsplit_once(':').expect("it has a colon");
    let host = host.trim_start_matches('[').trim_end_matches(']');
    match port.parse::<u16>() {
        Ok(port) if port != 0 => Ok((host, port)),
        _ => Err(AddressError::Port {
            flag,
            text: text.to_owned(),
        }),
    }
}

/// Returns the source address that the machine uses to reach other hosts, or else its only address.
pub(crate) fn default_address<'a>(
    toward: impl IntoIterator<Item = &'a str>,
) -> Result<IpAddr, AddressError> {
    let source = |target: &str| {
        let target: SocketAddr = target.parse().ok()?;
        let any: IpAddr = match target {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(target).ok()?;
        let ip = socket.local_addr().ok()?.ip();
        (!ip.is_unspecified() && !ip.is_loopback()).then_some(ip)
    };
    let mut targets = toward.into_iter().chain(REMOTE_HOSTS);
    if let Some(ip) = targets.find_map(source) {
        return Ok(ip);
    }
    let candidates = interfaces();
    match candidates.as_slice() {
        [] => Err(AddressError::None),
        [(_, ip)] => Ok(*ip),
        several => Err(AddressError::Several {
            list: list(several),
        }),
    }
}

/// Formats addresses with their interfaces, for an error message.
pub(crate) fn list(interfaces: &[(String, IpAddr)]) -> String {
    let all = interfaces
        .iter()
        .map(|(name, ip)| format!("{ip} on {name}"));
    all.collect::<Vec<_>>().join(", ")
}

/// Whether `ip` is in the RFC 6598 range that is used for uplinks (the links between the host and its networks), or is an IPv6
/// address that `shoal_network` derives from that range.
fn is_uplink(ip: IpAddr) -> bool {
    let v4 = match ip {
        IpAddr::V4(ip) => ip,
        IpAddr::V6(ip) => match ip.segments() {
            [first, _, _, _, 0, 0, high, low] if first >> 8 == 0xfd => {
                Ipv4Addr::from(u32::from(high) << 16 | u32::from(low))
            }
            _ => return false,
        },
    };
    v4.octets()[0] == 100 && v4.octets()[1] & 0xc0 == 64
}

/// Lists the addresses of interfaces that are up, IPv4 first, except loopback and container interfaces.
pub(crate) fn interfaces() -> Vec<(String, IpAddr)> {
    without_uplinks(all_interfaces())
}

/// Lists the addresses at which other machines may reach this one, including those of a VPN in 100.64.0.0/10.
pub fn host_addresses() -> Vec<(String, IpAddr)> {
    let mut all = all_interfaces();
    let is_link_local = |ip: &IpAddr| matches!(ip, IpAddr::V4(ip) if ip.is_link_local());
    all.retain(|(name, ip)| !is_uplink_interface(name) && !is_link_local(ip));
    all
}

fn all_interfaces() -> Vec<(String, IpAddr)> {
    let Ok(all) = getifaddrs() else {
        return Vec::new();
    };
    let bridges = bridge_names();
    let usable = all.filter_map(|entry| {
        let flags = entry.flags;
        let up = flags.contains(InterfaceFlags::IFF_UP)
            && !flags.contains(InterfaceFlags::IFF_LOOPBACK)
            && !bridges.contains(&entry.interface_name)
            && !entry.interface_name.starts_with("docker");
        let ip = ip_of(entry.address?).filter(|_| up);
        Some((entry.interface_name, ip?))
    });
    let mut usable: Vec<_> = usable.collect();
    usable.sort_by_key(|(_, ip)| ip.is_ipv6());
    usable
}

/// Whether `name` is an uplink interface of this or any other Shoal daemon.
fn is_uplink_interface(name: &str) -> bool {
    let slot = name
        .get(1 + INSTANCE_LEN..)
        .and_then(|rest| rest.strip_prefix('u'));
    name.starts_with('s') && slot.is_some_and(|slot| u32::from_str_radix(slot, 16).is_ok())
}

/// Removes all addresses of uplinks, which include the gateways of local networks.
fn without_uplinks(mut all: Vec<(String, IpAddr)>) -> Vec<(String, IpAddr)> {
    all.retain(|(name, ip)| !is_uplink(*ip) && !is_uplink_interface(name));
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Result<SocketAddr, AddressError> {
        resolve("--advertise-addr", text, CLUSTER_PORT, [])
    }

    #[test]
    fn the_gateway_of_containers_is_no_address_of_the_node() {
        let all = [
            ("eth0", "192.0.2.3"),
            ("eth0", "100.64.0.9"),
            ("sabcdefu1", "169.254.65.36"),
            ("sabcdefu1", "172.17.0.1"),
        ];
        let all = all.map(|(name, ip)| (name.to_owned(), ip.parse().unwrap()));
        assert_eq!(without_uplinks(all.to_vec()), all[..1]);
    }

    #[test]
    fn an_address_may_have_a_port() {
        assert_eq!(at("10.0.0.1").unwrap().to_string(), "10.0.0.1:2377");
        assert_eq!(at("10.0.0.1:99").unwrap().to_string(), "10.0.0.1:99");
        assert_eq!(at("[fd00::1]").unwrap().to_string(), "[fd00::1]:2377");
        assert_eq!(at("2001:db8::1").unwrap().to_string(), "[2001:db8::1]:2377");
        assert_eq!(
            at("[2001:db8::1]:9").unwrap().to_string(),
            "[2001:db8::1]:9"
        );
    }

    #[test]
    fn uplinks_are_not_addresses_of_the_node() {
        let is = |text: &str| is_uplink(text.parse().unwrap());
        assert!(is("100.64.3.2") && is("100.127.0.1") && is("fd12:3456:789a:bcde::100.64.3.2"));
        assert!(!is("100.128.0.1") && !is("10.64.0.1") && !is("fd12:3456:789a:bcde::10.64.3.2"));
        assert!(!is("2001:db8::100.64.3.2") && !is("fd12::1:0:100.64.3.2"));
    }

    #[test]
    fn interfaces_stand_for_their_only_address() {
        assert_eq!(listening("lo:99").unwrap().to_string(), "127.0.0.1:99");
        assert_eq!(listening("0.0.0.0").unwrap().to_string(), "0.0.0.0:2377");
        assert_eq!(at("lo").unwrap().to_string(), "127.0.0.1:2377");
        let of = |list: &[&str]| only_address("eth0", list.iter().map(|ip| ip.parse().unwrap()));
        let both = of(&["fd00::1", "10.0.0.1"]).unwrap().unwrap();
        assert_eq!(both.to_string(), "10.0.0.1");
        assert_eq!(of(&[]), Ok(None));
        assert_eq!(
            of(&["10.0.0.1", "10.0.0.2"]).unwrap_err().to_string(),
            "interface eth0 has more than one IPv4 address (10.0.0.1 and 10.0.0.2)"
        );
        let error = listening("nosuchif0:1").unwrap_err().to_string();
        assert!(error.contains("--listen-addr"), "{error}");
    }

    #[test]
    fn errors_name_the_flag() {
        for bad in [
            "nosuchif0",
            "10.0.0.1:0",
            "10.0.0.1:x",
            "0.0.0.0",
            "[::]:2377",
            "10.0.0.300",
        ] {
            let error = at(bad).expect_err(bad);
            assert!(error.to_string().contains("--advertise-addr"), "{error}");
        }
    }
}
