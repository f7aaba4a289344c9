//! Resolves the addresses that a node advertises, and checks that the machine has them.
//!
//! An advertised address that the machine does not have is accepted only if it is public, or if
//! `--data-path-addr` names a local address. Overlay traffic passes through 1:1 NAT only if both
//! flags name the public address. Any other address is probably a typo, which would produce a
//! `Ready` node whose tasks are unreachable.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use super::address::{self, AddressError, CLUSTER_PORT};

const DATA_PATH: &str = "--data-path-addr";

/// The address flags of `swarm init` and `swarm join`.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Addresses {
    /// The value of `--listen-addr`, or `None` if the daemon runs with `--local`.
    pub(crate) listen: Option<SocketAddr>,
    /// `--advertise-addr`: an address, an interface, or empty.
    pub(crate) advertise: String,
    /// `--data-path-addr`: an address, an interface, or empty.
    pub(crate) data_path: String,
}

impl Addresses {
    /// Advertises a specific listen address by default, because no other one accepts connections.
    pub(crate) fn advertise_listener(&mut self) {
        let Some(listen) = self.listen.filter(|addr| !addr.ip().is_unspecified()) else {
            return;
        };
        if self.advertise.is_empty() {
            self.advertise = listen.ip().to_string();
        } else if let Some(Ok(port)) = self.advertise.strip_prefix(':').map(str::parse) {
            self.advertise = SocketAddr::new(listen.ip(), port).to_string();
        }
    }

    /// Returns the advertised address and the data path address. Their defaults are chosen from the routes to the hosts in
    /// `toward`.
    pub(crate) fn resolve<'a>(
        &self,
        toward: impl IntoIterator<Item = &'a str> + Clone,
    ) -> Result<(SocketAddr, IpAddr), AddressError> {
        const ADVERTISE: &str = "--advertise-addr";
        let port = self.listen.map_or(CLUSTER_PORT, |addr| addr.port());
        let advertised = address::resolve(ADVERTISE, &self.advertise, port, toward.clone())?;
        let (flag, data) = if self.data_path.is_empty() {
            (ADVERTISE, data_addr(advertised.ip(), toward))
        } else {
            let given = address::resolve(DATA_PATH, &self.data_path, CLUSTER_PORT, [])?;
            (DATA_PATH, given.ip())
        };
        if !is_local(data) && !is_translated(advertised.ip(), &self.data_path) {
            return Err(not_local(flag, data));
        }
        Ok((advertised, data))
    }
}

/// Whether `--data-path-addr` repeats the public IPv4 address `advertised`, as it does behind NAT.
pub(crate) fn is_translated(advertised: IpAddr, data_path: &str) -> bool {
    advertised.is_ipv4() && is_external(advertised) && data_path.parse::<IpAddr>() == Ok(advertised)
}

/// The default data path address: `advertised`, or a local address if `advertised` is a public address behind NAT.
pub(crate) fn data_addr<'a>(
    advertised: IpAddr,
    toward: impl IntoIterator<Item = &'a str>,
) -> IpAddr {
    if !is_public(advertised) || is_local(advertised) {
        return advertised;
    }
    let own = address::resolve(DATA_PATH, "", CLUSTER_PORT, toward);
    own.map_or(advertised, |own| own.ip())
}

/// Whether the kernel allows binding to `ip`: it is a local address, or `ip_nonlocal_bind` is set.
pub(crate) fn is_local(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

/// Whether `ip` is neither local nor a public address, which may be behind NAT.
pub(crate) fn is_lost(ip: IpAddr) -> bool {
    // A lack of descriptors says nothing about the address.
    !is_public(ip)
        && UdpSocket::bind((ip, 0)).is_err_and(|error| !crate::self_check::is_shortage(&error))
}

fn not_local(flag: &'static str, ip: IpAddr) -> AddressError {
    let list = address::list(&address::interfaces());
    AddressError::NotLocal { flag, ip, list }
}

/// Whether `ip` is outside of all private networks. The IPv4 ranges for examples stand for such
/// addresses.
pub(crate) fn is_external(ip: IpAddr) -> bool {
    is_public(ip) || matches!(ip, IpAddr::V4(ip) if ip.is_documentation())
}

/// Whether `ip` is globally routable.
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
        let addresses = Addresses {
            listen: None,
            advertise: advertise.to_owned(),
            data_path: data_path.to_owned(),
        };
        addresses.resolve([]).map_err(|error| error.to_string())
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
        assert!(resolve("192.0.2.77", "192.0.2.77").is_ok());
        assert!(resolve("10.254.253.252", "10.254.253.252").is_err());
        // With both flags, the advertised address may be behind NAT.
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

    #[test]
    fn a_specific_listen_address_is_advertised_by_default() {
        for (listen, given, expected) in [
            ("10.0.0.1:2377", "", "10.0.0.1"),
            ("10.0.0.1:2377", ":99", "10.0.0.1:99"),
            ("10.0.0.1:2377", "eth0", "eth0"),
            ("0.0.0.0:2377", "", ""),
        ] {
            let mut addresses = Addresses {
                listen: listen.parse().ok(),
                advertise: given.to_owned(),
                ..Addresses::default()
            };
            addresses.advertise_listener();
            assert_eq!(addresses.advertise, expected);
        }
    }
}
