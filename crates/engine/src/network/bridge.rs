//! Keeps the default `bridge` network in line with the daemon's settings.

use std::sync::Arc;

use shoal_types::spec::Ipv4Net;
use tracing::{info, warn};

use super::{
    Networks, addresses,
    error::NetworkError,
    model::{BRIDGE, LocalDriver, LocalNetwork},
};
use crate::{json_file, standalone::Run};

impl LocalNetwork {
    /// Whether the network exists in the kernel from its creation. The default one does not, because listing the networks
    /// creates it, and a node that runs only services must not get its route.
    pub(super) fn exists_without_containers(&self) -> bool {
        self.driver != LocalDriver::ConfigOnly && self.name != BRIDGE
    }
}

impl Networks {
    /// Gives the default network its bridge at the next apply, even if no container runs on it.
    pub(crate) fn keep_default_bridge(&self) {
        if let Some(network) = self.find(BRIDGE) {
            self.inner().made.insert(network.id.clone());
        }
    }

    /// Applies the daemon's settings to the stored default network. The network's ID never changes, and its addresses do not
    /// change while a container in `running` is attached. `of_host` lists the subnets that the host has routes to.
    pub(crate) fn configure_bridge<'a>(
        &self,
        running: impl Iterator<Item = &'a Run>,
        of_host: &[Ipv4Net],
    ) -> Result<(), NetworkError> {
        let (found, others): (Vec<_>, Vec<_>) = self
            .list()
            .into_iter()
            .partition(|network| network.name == BRIDGE);
        let others = others
            .iter()
            .filter(|network| network.driver != LocalDriver::ConfigOnly);
        let pools = others.flat_map(|network| network.pools());
        let others: Vec<Ipv4Net> = pools.map(|pool| pool.subnet).collect();
        let is_new = |subnet: &Ipv4Net| found.iter().all(|old| old.subnet != *subnet);
        if let Some(subnet) = self.defaults.reserved().filter(is_new) {
            addresses::check_free(subnet, &others, of_host)?;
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
        let mut attachments = running.flat_map(|run| &run.attachments);
        if (gateway, subnet) != (old.gateway, old.subnet)
            && attachments.any(|attachment| attachment.network == old.id)
        {
            warn!(
                current = %old.subnet,
                configured = %subnet,
                "cannot change the bridge network's subnet while containers are running on it; stop them and restart the daemon"
            );
        } else {
            (new.gateway, new.subnet, new.range) = (gateway, subnet, self.defaults.bridge_range);
        }
        if new != **old {
            json_file::write_durably(&self.path(&new.id), &new)?;
            info!(subnet = %new.subnet, "applied the daemon's settings to the bridge network");
            self.inner().own.insert(new.id.clone(), Arc::new(new));
        }
        Ok(())
    }
}
