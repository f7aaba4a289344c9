//! Creates local networks.

use std::sync::Arc;

use shoal_network::Ipv6Net;
use shoal_types::{ContainerId, spec::Ipv4Net};

use super::{
    Networks,
    addresses::{self, check_free},
    error::NetworkError,
    model::{BRIDGE, LocalNetwork, NewNetwork},
    options,
};
use crate::{clock, json_file, spawn::blocking};

impl Networks {
    pub async fn create(&self, mut wanted: NewNetwork) -> Result<Arc<LocalNetwork>, NetworkError> {
        self.defaults.apply(&mut wanted);
        options::check(&wanted.options)?;
        self.check_bridge_name(&wanted).await?;
        let taken = self.datapath.taken_subnets().await;
        let network = {
            let mut inner = self.inner();
            if inner.own.values().any(|other| other.name == wanted.name) {
                return Err(NetworkError::Exists(wanted.name));
            }
            let mut own: Vec<Ipv4Net> = inner.own.values().map(|network| network.subnet).collect();
            own.extend(self.defaults.reserved().filter(|_| wanted.name != BRIDGE));
            let subnet = if let Some(subnet) = wanted.subnet {
                check_free(subnet, &own, &taken)?;
                subnet
            } else {
                let of_swarm = inner.swarm.iter().flatten().map(|network| network.subnet);
                let used: Vec<Ipv4Net> = own.into_iter().chain(taken).chain(of_swarm).collect();
                addresses::free_subnet(&self.defaults.pools, &used).ok_or(NetworkError::NoSubnet)?
            };
            let gateway = wanted.gateway.or_else(|| subnet.nth(1));
            let gateway = gateway.filter(|gateway| addresses::is_host(subnet, *gateway));
            let gateway = gateway.ok_or_else(|| {
                NetworkError::Invalid(format!("{subnet} has no room for a gateway and containers"))
            })?;
            let own6 = inner.own.values().filter_map(|network| network.v6.as_ref());
            let own6: Vec<Ipv6Net> = own6.map(|pool| pool.subnet).collect();
            let uplinks = self.datapath.uplinks6();
            let v6 = wanted.v6.map(|pool| pool.decided(uplinks, &own6));
            let network = Arc::new(LocalNetwork {
                id: ContainerId::from_random(rand::random()).to_string(),
                name: wanted.name,
                created: clock::now(),
                subnet,
                gateway,
                range: wanted.range,
                v6: v6.transpose()?,
                set_aside: wanted.set_aside,
                internal: wanted.internal,
                attachable: wanted.attachable,
                labels: wanted.labels,
                options: wanted.options,
                ipam_options: wanted.ipam_options,
            });
            // This reserves the name.
            inner.own.insert(network.id.clone(), network.clone());
            network
        };
        let path = self.path(&network.id);
        let content = network.clone();
        let stored = blocking(move || json_file::write_durably(&path, &*content));
        if let Err(error) = stored.await {
            self.inner().own.remove(&network.id);
            return Err(error.into());
        }
        self.inner().made.insert(network.id.clone());
        self.apply_or_warn().await;
        Ok(network)
    }

    /// Fails if the requested bridge name is taken. The default network takes another name instead.
    async fn check_bridge_name(&self, wanted: &NewNetwork) -> Result<(), NetworkError> {
        // A duplicate network name is reported first, because clients that create a network on demand expect that error.
        let exists = self.list().iter().any(|other| other.name == wanted.name);
        let name = wanted.bridge_name();
        match name.filter(|_| wanted.name != BRIDGE && !exists) {
            Some(name) if self.datapath.is_interface_name_taken(name.clone()).await => {
                Err(options::name_taken(name))
            }
            _ => Ok(()),
        }
    }
}
