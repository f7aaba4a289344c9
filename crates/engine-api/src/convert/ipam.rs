//! Parses the IPAM settings of a request to create a network.

use std::{
    collections::BTreeMap,
    fmt::Display,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

use shoal_api_types::convert::{Result, SpecError};
use shoal_engine::{datapath::Ipv6Net, network::NewPool6};
use shoal_types::spec::{Ipam, Ipv4Net};

use crate::wire;

/// The maximum number of entries in `IPAM.Config`.
const MAX_SUBNETS: usize = 64;

/// The IPv4 and IPv6 settings. Missing values are allocated later.
#[derive(Debug, Default)]
pub(super) struct Addresses {
    pub(super) v4: Ipam,
    pub(super) v6: NewPool6,
    /// The subnets after the first of each IP version.
    pub(super) secondary: Vec<Ipam>,
    pub(super) secondary6: Vec<NewPool6>,
    /// The default driver has no options. They are only stored for `inspect`.
    pub(super) options: Option<wire::Map>,
    /// Reserved addresses by name. Containers do not get them.
    pub(super) set_aside: BTreeMap<String, IpAddr>,
}

pub(super) fn addresses(ipam: wire::Ipam) -> Result<Addresses> {
    if !matches!(ipam.driver.as_str(), "" | "default") {
        let message = format!("there is no IPAM driver {:?}; use default", ipam.driver);
        return Err(SpecError::unsupported("IPAM.Driver", message));
    }
    let mut addresses = Addresses {
        options: ipam.options,
        ..Addresses::default()
    };
    let configs = ipam.config.unwrap_or_default();
    if configs.len() > MAX_SUBNETS {
        let message = format!("a network can have at most {MAX_SUBNETS} subnets");
        return Err(SpecError::invalid("IPAM.Config", message));
    }
    for (n, config) in configs.into_iter().enumerate() {
        let at = format!("IPAM.Config[{n}]");
        let said = [&config.subnet, &config.gateway, &config.ip_range];
        let first = said.into_iter().find(|text| !text.is_empty());
        let (mut subnet, mut subnet6) = (None, None);
        let is_bare = config.gateway.is_empty() && config.ip_range.is_empty();
        let size = config
            .subnet
            .parse::<Ipv4Net>()
            .ok()
            .filter(|net| net.is_size_only());
        if size.is_some() && is_bare {
            addresses.secondary.push(Ipam {
                subnet: size,
                ..Ipam::default()
            });
        } else if config.subnet == "::/64" && is_bare {
            addresses.secondary6.push(NewPool6::default());
        } else if first.is_some_and(|text| text.contains(':')) {
            let pool: Pool<Ipv6Net> = Pool::of(&config, &at)?;
            subnet6 = pool.subnet;
            addresses.secondary6.push(NewPool6 {
                subnet: pool.subnet,
                gateway: pool.gateway,
                range: pool.range,
            });
        } else {
            let pool: Pool<Ipv4Net> = Pool::of(&config, &at)?;
            subnet = pool.subnet;
            addresses.secondary.push(Ipam {
                subnet: pool.subnet,
                gateway: pool.gateway,
                range: pool.range,
            });
        }
        for (name, text) in config.aux_address {
            let field = format!("{at}.AuxiliaryAddresses.{name}");
            let invalid = |message| SpecError::invalid(&field, message);
            let addr = text.parse::<IpAddr>();
            let addr = addr.map_err(|_| invalid(format!("invalid auxiliary address {text:?}")))?;
            let is_inside = match addr {
                IpAddr::V4(addr) => subnet.is_some_and(|net| net.has(addr)),
                IpAddr::V6(addr) => subnet6.is_some_and(|net| net.has(addr)),
            };
            if !is_inside {
                return Err(invalid(format!(
                    "no matching subnet for aux-address {addr}"
                )));
            }
            addresses.set_aside.insert(name, addr);
        }
    }
    if !addresses.secondary.is_empty() {
        addresses.v4 = addresses.secondary.remove(0);
    }
    if !addresses.secondary6.is_empty() {
        addresses.v6 = addresses.secondary6.remove(0);
    }
    Ok(addresses)
}

/// One parsed entry of `IPAM.Config`.
struct Pool<N: Subnet> {
    subnet: Option<N>,
    gateway: Option<N::Addr>,
    range: Option<N>,
}

impl<N: Subnet> Pool<N> {
    fn of(config: &wire::IpamConfig, at: &str) -> Result<Self> {
        let field = |name: &str| format!("{at}.{name}");
        let refuse = |name: &str, message: &str| Err(SpecError::invalid(field(name), message));
        let subnet: Option<N> = subnet(&config.subnet, &field("Subnet"))?;
        let range: Option<N> = self::subnet(&config.ip_range, &field("IPRange"))?;
        let gateway = match config.gateway.as_str() {
            "" => None,
            text => Some(text.parse::<N::Addr>().map_err(|_| {
                let message = format!("invalid gateway address {text:?}");
                SpecError::invalid(field("Gateway"), message)
            })?),
        };
        match (subnet, gateway) {
            (None, Some(_)) => refuse("Gateway", "a gateway needs a subnet"),
            (Some(net), Some(gateway)) if !net.has(gateway) => {
                refuse("Gateway", "no matching subnet for gateway")
            }
            _ => Ok(()),
        }?;
        match (subnet, range) {
            (None, Some(_)) => refuse("IPRange", "an address range needs a subnet"),
            (Some(net), Some(range)) if !range.is_part_of(net) => {
                refuse("IPRange", "no matching subnet for range")
            }
            _ => Ok(()),
        }?;
        Ok(Self {
            subnet,
            gateway,
            range,
        })
    }
}

/// An IPv4 or IPv6 subnet.
trait Subnet: Copy + FromStr<Err: Display> {
    type Addr: Copy + FromStr;

    /// Ranges that cannot be routed between machines (RFC 6890), each with a description.
    const RESERVED: &'static [(&'static str, &'static str)];

    fn has(self, addr: Self::Addr) -> bool;
    fn is_part_of(self, whole: Self) -> bool;
}

impl Subnet for Ipv4Net {
    type Addr = Ipv4Addr;

    const RESERVED: &'static [(&'static str, &'static str)] = &[
        ("0.0.0.0/8", "reserved"),
        ("127.0.0.0/8", "loopback"),
        ("169.254.0.0/16", "link-local"),
        ("224.0.0.0/3", "multicast or reserved"),
    ];

    fn has(self, addr: Ipv4Addr) -> bool {
        self.contains(addr)
    }

    fn is_part_of(self, whole: Self) -> bool {
        whole.contains(self.addr()) && self.prefix() >= whole.prefix()
    }
}

impl Subnet for Ipv6Net {
    type Addr = Ipv6Addr;

    const RESERVED: &'static [(&'static str, &'static str)] = &[
        ("::/8", "loopback or reserved"),
        ("fe80::/10", "link-local"),
        ("ff00::/8", "multicast"),
    ];

    fn has(self, addr: Ipv6Addr) -> bool {
        self.contains(addr)
    }

    fn is_part_of(self, whole: Self) -> bool {
        whole.contains(self.addr()) && self.prefix() >= whole.prefix()
    }
}

fn subnet<N: Subnet>(text: &str, field: &str) -> Result<Option<N>> {
    if text.is_empty() {
        return Ok(None);
    }
    let error = |reason: String| SpecError::invalid(field, format!("invalid subnet: {reason}"));
    let net: N = text.parse().map_err(|e: N::Err| error(e.to_string()))?;
    for (reserved, what) in N::RESERVED {
        let Ok(reserved) = reserved.parse::<N>() else {
            continue;
        };
        if net.is_part_of(reserved) || reserved.is_part_of(net) {
            return Err(error(format!("{text} contains {what} addresses")));
        }
    }
    Ok(Some(net))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(subnet: &str, range: &str, gateway: &str, aux: &str) -> wire::IpamConfig {
        wire::IpamConfig {
            subnet: subnet.to_owned(),
            ip_range: range.to_owned(),
            gateway: gateway.to_owned(),
            aux_address: [("x".to_owned(), aux.to_owned())]
                .into_iter()
                .filter(|(_, addr)| !addr.is_empty())
                .collect(),
        }
    }

    fn of(configs: &[wire::IpamConfig]) -> Result<Addresses> {
        addresses(wire::Ipam {
            config: Some(configs.to_vec()),
            ..wire::Ipam::default()
        })
    }

    #[test]
    fn ipv4_and_ipv6_subnets_are_accepted_in_any_order() {
        let v4 = config("10.1.0.0/16", "10.1.2.0/24", "10.1.0.9", "10.1.0.8");
        let v6 = config("fd00:1::/64", "fd00:1::8:0/112", "fd00:1::9", "fd00:1::8");
        for both in [[v4.clone(), v6.clone()], [v6, v4.clone()]] {
            let found = of(&both).unwrap();
            assert_eq!(found.v4.subnet, Some("10.1.0.0/16".parse().unwrap()));
            assert_eq!(found.v6.subnet, Some("fd00:1::/64".parse().unwrap()));
            assert_eq!(found.v6.gateway, Some("fd00:1::9".parse().unwrap()));
            assert_eq!(found.v6.range, Some("fd00:1::8:0/112".parse().unwrap()));
            // Both addresses are named x, and the last one wins.
            assert_eq!(found.set_aside.len(), 1);
        }
        let other = config("10.2.0.0/16", "", "", "10.2.0.8");
        let found = of(&[v4.clone(), other]).unwrap();
        assert_eq!(found.v4.subnet, Some("10.1.0.0/16".parse().unwrap()));
        assert_eq!(found.secondary[0].subnet, "10.2.0.0/16".parse().ok());
        assert!(of(&vec![v4; MAX_SUBNETS + 1]).is_err());
    }

    #[test]
    fn an_inconsistent_ipam_config_is_refused_with_a_specific_error() {
        for (wrong, message) in [
            (
                config("fd00::1/64", "", "", ""),
                "it should be fd00::/64 (IPAM.Config[0].Subnet)",
            ),
            (
                config("fe80::/64", "", "", ""),
                "contains link-local addresses",
            ),
            (
                config("::/0", "", "", ""),
                "contains loopback or reserved addresses",
            ),
            (config("", "", "fd00::1", ""), "a gateway needs a subnet"),
            (
                config("fd00::/64", "", "fd01::1", ""),
                "no matching subnet for gateway",
            ),
            (
                config("fd00::/64", "", "10.0.0.1", ""),
                "invalid gateway address",
            ),
            (
                config("fd00::/64", "fd00::/60", "", ""),
                "no matching subnet for range",
            ),
            (
                config("fd00::/64", "", "", "10.0.0.1"),
                "no matching subnet for aux-address 10.0.0.1",
            ),
            (
                config("10.0.0.0/24", "", "", "y"),
                "invalid auxiliary address",
            ),
        ] {
            let error = of(&[wrong]).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
