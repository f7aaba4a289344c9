//! Where a node is reached, checked against the addresses that the machine has.
//!
//! Managers may be reached through NAT. Traffic between containers may not: nodes know each other's tunnels by the addresses
//! that they send from. So an address that the machine lacks is taken only where it is NAT's for certain, or somebody names
//! one of the machine's own beside it; any other is a slip that would end in a `Ready` node whose tasks nobody reaches.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use super::address::{self, AddressError, CLUSTER_PORT};

const DATA_PATH: &str = "--data-path-addr";

/// Where a node is reached.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Place {
    /// Where its cluster port listens when it is a manager; `None` in local mode.
    pub(crate) listen: Option<SocketAddr>,
    /// Address or interface, as `--advertise-addr` gives it.
    pub(crate) advertise: String,
    /// As `--data-path-addr` gives it.
    pub(crate) data_path: String,
}

impl Place {
    /// The address for others, and the one for traffic between containers. `toward` are others that this machine reaches.
    pub(crate) fn resolve<'a>(
        &self,
        toward: impl IntoIterator<Item = &'a str> + Clone,
    ) -> Result<(SocketAddr, IpAddr), AddressError> {
        const ADVERTISE: &str = "--advertise-addr";
        let port = self.listen.map_or(CLUSTER_PORT, |addr| addr.port());
        let advertised = address::resolve(ADVERTISE, &self.advertise, port, toward.clone())?;
        if !self.data_path.is_empty() {
            let ip = address::resolve(DATA_PATH, &self.data_path, CLUSTER_PORT, [])?.ip();
            return if is_own(ip) {
                Ok((advertised, ip))
            } else {
                Err(not_own(DATA_PATH, ip))
            };
        }
        let data = data_addr(advertised.ip(), toward);
        if is_own(data) {
            Ok((advertised, data))
        } else {
            Err(not_own(ADVERTISE, data))
        }
    }
}

/// The address for traffic between containers of a node that is reached at `advertised` and names no other: that one, or,
/// where a cloud's NAT has given the machine a public address that it does not know of, its own.
pub(crate) fn data_addr<'a>(
    advertised: IpAddr,
    toward: impl IntoIterator<Item = &'a str>,
) -> IpAddr {
    if !is_public(advertised) || is_own(advertised) {
        return advertised;
    }
    let own = address::resolve(DATA_PATH, "", CLUSTER_PORT, toward);
    own.map_or(advertised, |own| own.ip())
}

/// Whether packets can be sent from `ip`, which the kernel allows for the machine's own addresses, and for those that may
/// become its own (`ip_nonlocal_bind`).
pub(crate) fn is_own(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

fn not_own(flag: &'static str, ip: IpAddr) -> AddressError {
    let all = address::interfaces().into_iter();
    let list: Vec<String> = all.map(|(name, ip)| format!("{ip} on {name}")).collect();
    AddressError::NotOwn {
        flag,
        ip,
        list: list.join(", "),
    }
}

/// Whether `ip` is one that the whole internet knows: not of the ranges for private networks, links, tests and examples.
fn is_public(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            let is_shared = ip.octets()[0] == 100 && ip.octets()[1] & 0xc0 == 64;
            let is_test = ip.octets()[0] == 198 && ip.octets()[1] & 0xfe == 18;
            !(ip.is_private()
                || ip.is_loopback()
                || ip.is_link_local()
                || ip.is_documentation()
                || ip.is_multicast()
                || is_shared
                || is_test
                || ip >= Ipv4Addr::new(240, 0, 0, 0)
                || ip.octets()[0] == 0)
        }
        IpAddr::V6(ip) => {
            let is_example = ip.segments()[0] == 0x2001 && ip.segments()[1] == 0xdb8;
            ip.segments()[0] >> 13 == 1 && !is_example
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(advertise: &str, data_path: &str) -> Result<(SocketAddr, IpAddr), String> {
        let place = Place {
            listen: None,
            advertise: advertise.to_owned(),
            data_path: data_path.to_owned(),
        };
        place.resolve([]).map_err(|error| error.to_string())
    }

    #[test]
    fn an_address_that_the_machine_lacks_is_refused_with_those_it_has() {
        let (addr, data) = resolve("127.0.0.1", "").unwrap();
        assert_eq!((addr.ip(), data), (data, "127.0.0.1".parse().unwrap()));
        // Of the range for examples (RFC 5737), which no machine has.
        let said = resolve("192.0.2.77", "").unwrap_err();
        assert!(
            said.contains("no address 192.0.2.77 (--advertise-addr)"),
            "{said}"
        );
        assert!(said.contains("--data-path-addr"), "{said}");
        let said = resolve("127.0.0.1", "192.0.2.77").unwrap_err();
        assert!(
            said.contains("no address 192.0.2.77 (--data-path-addr)"),
            "{said}"
        );
        // NAT, by the word of whoever names both.
        let (addr, data) = resolve("192.0.2.77", "127.0.0.1").unwrap();
        assert_eq!(addr.to_string(), "192.0.2.77:2377");
        assert_eq!(data.to_string(), "127.0.0.1");
    }

    #[test]
    fn public_addresses_are_told_from_private_ones() {
        let is = |text: &str| is_public(text.parse().unwrap());
        assert!(is("8.8.8.8") && is("172.32.0.1") && is("2a00::1"));
        for private in [
            "10.1.2.3",
            "172.16.0.1",
            "192.168.1.1",
            "100.64.0.1",
            "169.254.1.1",
            "127.0.0.1",
            "192.0.2.1",
            "198.18.0.1",
            "0.1.2.3",
            "fd00::1",
            "fe80::1",
            "2001:db8::1",
            "::1",
        ] {
            assert!(!is(private), "{private}");
        }
    }
}
