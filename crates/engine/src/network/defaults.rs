//! Daemon-wide settings for local networks: address pools, default options, and the default `bridge` network.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use shoal_types::spec::Ipv4Net;
use tracing::{info, warn};

use super::{BRIDGE, LocalNetwork, NetworkError, Networks, NewNetwork, addresses, options};
use crate::standalone::{Run, records};

/// A range that is divided into subnets for new networks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddressPool {
    pub base: Ipv4Net,
    /// The prefix length of each subnet; at least that of `base`.
    pub size: u8,
}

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
    fn addresses_for(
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

impl Networks {
    pub fn defaults(&self) -> &NetworkDefaults {
        &self.defaults
    }

    /// Updates the stored default network to the daemon's settings. It keeps its id, by which containers refer to it, and it
    /// keeps its addresses while any of `running` is attached. `of_host` are the subnets that the host has routes to.
    pub(crate) fn configure_bridge<'a>(
        &self,
        running: impl Iterator<Item = &'a Run>,
        of_host: &[Ipv4Net],
    ) -> Result<(), NetworkError> {
        let (found, others): (Vec<_>, Vec<_>) = self
            .list()
            .into_iter()
            .partition(|network| network.name == BRIDGE);
        let others: Vec<Ipv4Net> = others.iter().map(|network| network.subnet).collect();
        let is_new = |subnet: &Ipv4Net| found.iter().all(|old| old.subnet != *subnet);
        if let Some(subnet) = self.defaults.reserved().filter(is_new) {
            super::check_free(subnet, &others, of_host)?;
        }
        let Some(old) = found.first() else {
            return Ok(());
        };
        let (gateway, subnet) = self
            .defaults
            .addresses_for(old, &[&others, of_host].concat())?;
        let mut new = LocalNetwork {
            options: self.defaults.bridge_options.clone(),
            ..LocalNetwork::clone(old)
        };
        let mut places = running.flat_map(|run| &run.places);
        if (gateway, subnet) != (old.gateway, old.subnet)
            && places.any(|place| place.network == old.id)
        {
            warn!(
                current = %old.subnet,
                configured = %subnet,
                "the bridge network keeps its addresses because containers run on it; stop them and restart the daemon"
            );
        } else {
            (new.gateway, new.subnet, new.range) = (gateway, subnet, self.defaults.bridge_range);
        }
        if new != **old {
            let path = self.path(&new.id);
            records::write(&path, &new, true)?;
            records::sync_parent(&path)?;
            info!(subnet = %new.subnet, "updated the bridge network to the daemon's settings");
            self.inner().own.insert(new.id.clone(), Arc::new(new));
        }
        Ok(())
    }
}
