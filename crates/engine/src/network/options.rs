//! The options of Docker's bridge driver that have an effect.

use std::{collections::BTreeMap, net::IpAddr};

use shoal_types::spec::NetworkSpec;

use super::{
    error::NetworkError,
    model::{LocalNetwork, NewNetwork},
};

const ICC: &str = "com.docker.network.bridge.enable_icc";
const HOST_BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";

impl NewNetwork {
    pub const OPTIONS: [&str; 3] = [NetworkSpec::MTU, ICC, HOST_BINDING];
}

pub(super) fn check(options: &BTreeMap<String, String>) -> Result<(), NetworkError> {
    for (name, value) in options {
        let wanted = match name.as_str() {
            ICC if switch(value).is_none() => "true or false",
            HOST_BINDING if value.parse::<IpAddr>().is_err() => "an address of the host",
            NetworkSpec::MTU if value.parse::<u16>().is_err() => "a number up to 65535",
            _ => continue,
        };
        return Err(NetworkError::Invalid(format!("{name} must be {wanted}")));
    }
    Ok(())
}

impl LocalNetwork {
    /// Returns the containers' MTU, if it is set.
    pub(super) fn mtu(&self) -> Option<u16> {
        let told: u16 = self.options.get(NetworkSpec::MTU)?.parse().ok()?;
        (told > 0).then_some(told)
    }

    /// Whether traffic between the network's containers is blocked.
    pub(super) fn isolates(&self) -> bool {
        self.options.get(ICC).and_then(|text| switch(text)) == Some(false)
    }

    /// Returns the default host address for published ports.
    pub(crate) fn host_binding(&self) -> Option<IpAddr> {
        let addr: IpAddr = self.options.get(HOST_BINDING)?.parse().ok()?;
        Some(addr).filter(|addr| !addr.is_unspecified())
    }
}

fn switch(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Some(true),
        "0" | "f" | "false" => Some(false),
        _ => None,
    }
}
