//! The `macvlan` and `ipvlan` drivers, which attach containers directly to the LAN of a host interface.

use std::{collections::BTreeMap, net::IpAddr};

use serde::{Deserialize, Serialize};

use super::cidr::Cidr;

/// The maximum length of an interface name (`IFNAMSIZ` without the terminator).
const MAX_INTERFACE_NAME: usize = 15;
const PARENT: &str = "parent";
const MACVLAN_MODE: &str = "macvlan_mode";
const IPVLAN_MODE: &str = "ipvlan_mode";
const IPVLAN_FLAG: &str = "ipvlan_flag";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LanDriver {
    Macvlan,
    Ipvlan,
}

impl LanDriver {
    pub fn named(name: &str) -> Option<Self> {
        let all = [Self::Macvlan, Self::Ipvlan];
        all.into_iter().find(|driver| driver.name() == name)
    }

    /// Returns the driver's name, which is also the kernel's name for its interfaces.
    pub fn name(self) -> &'static str {
        match self {
            Self::Macvlan => "macvlan",
            Self::Ipvlan => "ipvlan",
        }
    }

    /// Returns the names of the driver's options.
    pub fn options(self) -> &'static [&'static str] {
        match self {
            Self::Macvlan => &[PARENT, MACVLAN_MODE],
            Self::Ipvlan => &[PARENT, IPVLAN_MODE, IPVLAN_FLAG],
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LanMode {
    Macvlan(Switching),
    /// One container takes over the parent interface, including its MAC address.
    MacvlanPassthru,
    Ipvlan(IpvlanLayer, Switching),
}

/// How packets travel between containers that have the same parent interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Switching {
    /// Directly.
    Bridge,
    /// Not at all.
    Private,
    /// Through the external switch.
    Vepa,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IpvlanLayer {
    L2,
    L3,
    /// Like `L3`, and incoming packets pass the host's netfilter hooks.
    L3s,
}

impl LanMode {
    pub fn driver(self) -> LanDriver {
        match self {
            Self::Macvlan(_) | Self::MacvlanPassthru => LanDriver::Macvlan,
            Self::Ipvlan(..) => LanDriver::Ipvlan,
        }
    }

    /// Whether the host routes the containers' packets, so that they need no gateway.
    pub fn is_routed(self) -> bool {
        matches!(self, Self::Ipvlan(IpvlanLayer::L3 | IpvlanLayer::L3s, _))
    }

    /// Whether each container has its own MAC address instead of the parent's.
    pub fn has_own_mac(self) -> bool {
        matches!(self, Self::Macvlan(_))
    }
}

/// The settings of a `macvlan` or `ipvlan` network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lan {
    pub mode: LanMode,
    /// The host interface. Without one, the containers reach only each other.
    pub parent: Option<String>,
    /// The gateway and prefix length of each subnet after the first of its IP version.
    pub secondary_gateways: Vec<Cidr>,
}

/// A driver option has an invalid value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid value for the option {option}: use {expected}")]
pub struct LanOptionError {
    pub option: &'static str,
    expected: &'static str,
}

impl Lan {
    /// Parses a network's driver options. Options that the driver does not know are ignored.
    pub fn parse(
        driver: LanDriver,
        options: &BTreeMap<String, String>,
    ) -> Result<Self, LanOptionError> {
        let value = |option: &str| options.get(option).map_or("", String::as_str);
        let invalid = |option, expected| LanOptionError { option, expected };
        let switching = |option, expected| match value(option) {
            "" | "bridge" => Ok(Switching::Bridge),
            "private" => Ok(Switching::Private),
            "vepa" => Ok(Switching::Vepa),
            _ => Err(invalid(option, expected)),
        };
        let mode = match driver {
            LanDriver::Macvlan if value(MACVLAN_MODE) == "passthru" => LanMode::MacvlanPassthru,
            LanDriver::Macvlan => LanMode::Macvlan(switching(
                MACVLAN_MODE,
                "bridge, private, vepa or passthru",
            )?),
            LanDriver::Ipvlan => {
                let layer = match value(IPVLAN_MODE) {
                    "" | "l2" => IpvlanLayer::L2,
                    "l3" => IpvlanLayer::L3,
                    "l3s" => IpvlanLayer::L3s,
                    _ => return Err(invalid(IPVLAN_MODE, "l2, l3 or l3s")),
                };
                LanMode::Ipvlan(layer, switching(IPVLAN_FLAG, "bridge, private or vepa")?)
            }
        };
        let parent = value(PARENT);
        let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"/:".contains(&byte);
        if parent.len() > MAX_INTERFACE_NAME || !parent.bytes().all(is_allowed) || parent == "lo" {
            let expected = "the name of an Ethernet interface or a VLAN, such as eth0 or eth0.10, with at most 15 characters";
            return Err(invalid(PARENT, expected));
        }
        Ok(Self {
            mode,
            parent: (!parent.is_empty()).then(|| parent.to_owned()),
            secondary_gateways: Vec::new(),
        })
    }

    /// Returns the gateway and prefix length for an address in a secondary subnet.
    pub fn secondary_gateway(&self, addr: IpAddr) -> Option<Cidr> {
        let mut gateways = self.secondary_gateways.iter().copied();
        gateways.find(|gateway| gateway.contains(addr))
    }
}

/// The settings of a `macvlan` or `ipvlan` network with the scope `swarm`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwarmLan {
    /// All nodes use these settings, and the managers allocate the addresses.
    Shared(Lan),
    /// Each node takes the settings from a configuration-only network, and allocates the addresses itself. The addresses that
    /// the managers allocate only identify the endpoints.
    PerNode {
        driver: LanDriver,
        /// The name of the configuration-only network.
        config: String,
        /// The settings on one node. Only that node's agent sets them.
        resolved: Option<Lan>,
    },
}

impl SwarmLan {
    /// Returns the settings, if they are known.
    pub fn settings(&self) -> Option<&Lan> {
        match self {
            Self::Shared(lan) => Some(lan),
            Self::PerNode { resolved, .. } => resolved.as_ref(),
        }
    }

    /// Returns the name of the configuration-only network.
    pub fn config_from(&self) -> Option<&str> {
        match self {
            Self::Shared(_) => None,
            Self::PerNode { config, .. } => Some(config),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(driver: LanDriver, options: &[(&str, &str)]) -> Result<Lan, LanOptionError> {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Lan::parse(driver, &options.iter().map(owned).collect())
    }

    #[test]
    fn modes_have_dockers_names_and_defaults() {
        let mode = |driver, options: &[(&str, &str)]| parse(driver, options).unwrap().mode;
        let (macvlan, ipvlan) = (LanDriver::Macvlan, LanDriver::Ipvlan);
        assert_eq!(mode(macvlan, &[]), LanMode::Macvlan(Switching::Bridge));
        assert_eq!(
            mode(macvlan, &[(MACVLAN_MODE, "passthru")]),
            LanMode::MacvlanPassthru
        );
        assert_eq!(
            mode(ipvlan, &[(MACVLAN_MODE, "vepa")]),
            LanMode::Ipvlan(IpvlanLayer::L2, Switching::Bridge)
        );
        assert_eq!(
            mode(ipvlan, &[(IPVLAN_MODE, "l3s"), (IPVLAN_FLAG, "private")]),
            LanMode::Ipvlan(IpvlanLayer::L3s, Switching::Private)
        );
    }

    #[test]
    fn an_invalid_value_names_its_option() {
        for (driver, option, value) in [
            (LanDriver::Macvlan, MACVLAN_MODE, "l2"),
            (LanDriver::Ipvlan, IPVLAN_MODE, "bridge"),
            (LanDriver::Ipvlan, IPVLAN_FLAG, "passthru"),
            (LanDriver::Macvlan, PARENT, "lo"),
            (LanDriver::Macvlan, PARENT, "eth0 "),
            (LanDriver::Ipvlan, PARENT, "sixteen-letters0"),
        ] {
            let error = parse(driver, &[(option, value)]).unwrap_err();
            assert_eq!(error.option, option, "{value}");
        }
    }

    #[test]
    fn an_address_has_the_gateway_of_its_subnet() {
        let gateways = ["10.0.2.1/23", "fd00:2::1/64"].map(|text| text.parse().unwrap());
        let lan = Lan {
            secondary_gateways: gateways.to_vec(),
            ..parse(LanDriver::Macvlan, &[]).unwrap()
        };
        let gateway = |addr: &str| lan.secondary_gateway(addr.parse().unwrap());
        assert_eq!(gateway("10.0.3.9"), Some(gateways[0]));
        assert_eq!(gateway("fd00:2::9"), Some(gateways[1]));
        assert_eq!((gateway("10.0.4.9"), gateway("fd00:3::9")), (None, None));
    }
}
