//! Daemon-wide settings for local networks: address pools, default options, and the default `bridge` network.

use std::{collections::BTreeMap, net::Ipv4Addr};

use shoal_types::spec::Ipv4Net;

use super::{
    addresses::{self, AddressPool},
    error::NetworkError,
    model::{BRIDGE, LocalNetwork, NewNetwork},
    options,
};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkDefaults {
    /// Empty means Docker's pools.
    pub pools: Vec<AddressPool>,
    /// Driver options for new user-defined networks.
    pub options: BTreeMap<String, String>,
    /// The gateway and subnet of the default network.
    pub bridge_subnet: Option<(Ipv4Addr, Ipv4Net)>,
    /// The part of that subnet from which containers get addresses.
    pub bridge_range: Option<Ipv4Net>,
    pub bridge_options: BTreeMap<String, String>,
}

impl NetworkDefaults {
    pub fn check(&self) -> Result<(), NetworkError> {
        options::check(&self.options)?;
        options::check(&self.bridge_options)?;
        let (Some(range), Some((_, subnet))) = (self.bridge_range, self.bridge_addresses()) else {
            return Ok(());
        };
        if range.prefix() < subnet.prefix() || !subnet.overlaps(range) {
            let text = format!("fixed-cidr {range} is not within the bridge's subnet {subnet}");
            return Err(NetworkError::Invalid(text));
        }
        Ok(())
    }

    /// Without `--bip`, the range is the whole subnet, as in dockerd.
    fn bridge_addresses(&self) -> Option<(Ipv4Addr, Ipv4Net)> {
        let of_range = || {
            self.bridge_range
                .and_then(|range| Some((range.nth(1)?, range)))
        };
        self.bridge_subnet.or_else(of_range)
    }

    /// The subnet that the default network needs, even before that network exists.
    pub(super) fn reserved(&self) -> Option<Ipv4Net> {
        self.bridge_addresses().map(|(_, subnet)| subnet)
    }

    /// Completes the request for a new network.
    pub(super) fn apply(&self, wanted: &mut NewNetwork) {
        let options = if wanted.name == BRIDGE {
            (wanted.gateway, wanted.subnet) = self.bridge_addresses().unzip();
            wanted.range = self.bridge_range;
            &self.bridge_options
        } else {
            &self.options
        };
        for (key, value) in options {
            wanted
                .options
                .entry(key.clone())
                .or_insert_with(|| value.clone());
        }
    }

    /// Returns the gateway and subnet for an existing default network. `used` are the subnets of all other networks and
    /// routes.
    pub(super) fn addresses_for(
        &self,
        bridge: &LocalNetwork,
        used: &[Ipv4Net],
    ) -> Result<(Ipv4Addr, Ipv4Net), NetworkError> {
        if let Some(configured) = self.bridge_addresses() {
            return Ok(configured);
        }
        let is_in = |pool: &AddressPool| {
            pool.base.overlaps(bridge.subnet) && pool.size == bridge.subnet.prefix()
        };
        if self.pools.is_empty() || self.pools.iter().any(is_in) {
            return Ok((bridge.gateway, bridge.subnet));
        }
        let subnet = addresses::free_subnet(&self.pools, used);
        let found = subnet.and_then(|subnet| Some((subnet.nth(1)?, subnet)));
        found.ok_or(NetworkError::NoSubnet)
    }
}
