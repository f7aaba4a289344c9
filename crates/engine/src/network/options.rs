//! The options of Docker's bridge driver that have an effect.

use std::{collections::BTreeMap, net::IpAddr};

use shoal_network::{Bridge, BridgeMode};
use shoal_types::spec::NetworkSpec;

use super::{
    error::NetworkError,
    model::{BRIDGE, LocalNetwork, NewNetwork},
};

const DEFAULT_BRIDGE: &str = "com.docker.network.bridge.default_bridge";
const ICC: &str = "com.docker.network.bridge.enable_icc";
const MASQUERADE: &str = "com.docker.network.bridge.enable_ip_masquerade";
const NAME: &str = "com.docker.network.bridge.name";
const HOST_BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";

impl NewNetwork {
    pub const OPTIONS: [&str; 5] = [NetworkSpec::MTU, ICC, HOST_BINDING, MASQUERADE, NAME];

    /// Returns the requested name of the bridge interface.
    pub(super) fn bridge_name(&self) -> Option<&String> {
        self.options.get(NAME).filter(|name| !name.is_empty())
    }
}

pub(super) fn check(options: &BTreeMap<String, String>) -> Result<(), NetworkError> {
    for (name, value) in options {
        let wanted = match name.as_str() {
            NAME if !value.is_empty() && !Bridge::is_valid_name(value) => {
                "an interface name of up to 15 letters, digits, '-', '_' and '.'"
            }
            ICC | MASQUERADE if switch(value).is_none() => "true or false",
            HOST_BINDING if value.parse::<IpAddr>().is_err() => "an address of the host",
            NetworkSpec::MTU if value.parse::<u16>().is_err() => "a number up to 65535",
            _ => continue,
        };
        return Err(NetworkError::Invalid(format!("{name} must be {wanted}")));
    }
    Ok(())
}

pub(super) fn name_taken(name: &str) -> NetworkError {
    NetworkError::Invalid(format!(
        "{NAME}: the interface name {name} is in use on this host, and Shoal only uses bridges that it creates; choose \
         another name, or use the macvlan driver to join an existing interface"
    ))
}

impl LocalNetwork {
    /// Returns the options. As in Docker, the default network also shows the unchanged ones.
    pub fn shown_options(&self) -> BTreeMap<String, String> {
        let defaults = [
            (DEFAULT_BRIDGE, "true"),
            (ICC, "true"),
            (MASQUERADE, "true"),
            (HOST_BINDING, "0.0.0.0"),
        ];
        let defaults = defaults.into_iter().filter(|_| self.name == BRIDGE);
        let defaults = defaults.map(|(key, value)| (key.to_owned(), value.to_owned()));
        defaults.chain(self.options.clone()).collect()
    }

    /// Returns the containers' MTU, if it is set.
    pub(super) fn mtu(&self) -> Option<u16> {
        let told: u16 = self.options.get(NetworkSpec::MTU)?.parse().ok()?;
        (told > 0).then_some(told)
    }

    /// Returns the settings of the network's bridge.
    pub(super) fn bridge(&self) -> Bridge {
        let is_on = |option| self.options.get(option).and_then(|text| switch(text)) != Some(false);
        Bridge {
            name: self
                .options
                .get(NAME)
                .filter(|name| !name.is_empty())
                .cloned(),
            masquerade: is_on(MASQUERADE),
            icc: is_on(ICC),
            mode: BridgeMode::Linux,
        }
    }

    /// Returns the default host address for published ports. As in Docker, 0.0.0.0 stands for both families here.
    pub(crate) fn host_binding(&self) -> Option<IpAddr> {
        let addr: IpAddr = self.options.get(HOST_BINDING)?.parse().ok()?;
        Some(addr).filter(|addr| !(addr.is_ipv4() && addr.is_unspecified()))
    }
}

fn switch(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Some(true),
        "0" | "f" | "false" => Some(false),
        _ => None,
    }
}
