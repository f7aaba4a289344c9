//! Configuration-only networks, which hold the subnets and driver options of other networks.

use std::{collections::BTreeSet, sync::Arc};

use shoal_types::spec::Ipam;

use super::{
    Inner, Networks,
    error::NetworkError,
    model::{LocalDriver, LocalNetwork, NewNetwork, Pool},
    pool6::{NewPool6, Pool6},
};

impl Inner {
    pub(super) fn config_named(&self, name: &str) -> Option<&Arc<LocalNetwork>> {
        let mut all = self.own.values();
        all.find(|network| network.driver == LocalDriver::ConfigOnly && network.name == name)
    }

    fn has_local_user(&self, config: &str) -> bool {
        self.own.values().any(|other| other.config_from == config)
    }

    pub(super) fn is_config_in_use(&self, network: &LocalNetwork) -> bool {
        network.driver == LocalDriver::ConfigOnly
            && (self.swarm_configs.contains(&network.name) || self.has_local_user(&network.name))
    }
}

impl Networks {
    /// Returns a configuration-only network for a swarm network. It is not available while a local network uses it, because
    /// both would allocate the same addresses.
    pub fn config_for_swarm(&self, name: &str) -> Option<Arc<LocalNetwork>> {
        let inner = self.inner();
        let config = inner.config_named(name).cloned();
        config.filter(|_| !inner.has_local_user(name))
    }

    /// Sets the configuration-only networks that the swarm uses on this node. They cannot be removed.
    pub fn set_swarm_configs(&self, names: BTreeSet<String>) {
        let mut inner = self.inner();
        if inner.swarm_configs != names {
            inner.swarm_configs = names;
        }
    }

    /// Completes a request with the settings of the network that it names in `config_from`.
    pub(super) fn copy_config(&self, wanted: NewNetwork) -> Result<NewNetwork, NetworkError> {
        if wanted.config_from.is_empty() {
            return Ok(wanted);
        }
        let config = self.find(&wanted.config_from);
        let config = config.ok_or_else(|| NetworkError::NotFound(wanted.config_from.clone()))?;
        if config.driver != LocalDriver::ConfigOnly {
            return Err(NetworkError::Forbidden(format!(
                "network {} is not a configuration network: create one with --config-only",
                config.name
            )));
        }
        let v4 = |pool: &Pool| Ipam {
            subnet: Some(pool.subnet),
            gateway: Some(pool.gateway),
            range: pool.range,
        };
        let v6 = |pool: &Pool6| NewPool6 {
            subnet: Some(pool.subnet),
            gateway: Some(pool.gateway),
            range: pool.range,
        };
        let mut labels = config.labels.clone();
        labels.extend(wanted.labels);
        Ok(NewNetwork {
            subnet: Some(config.subnet),
            gateway: Some(config.gateway),
            range: config.range,
            v6: config.v6.as_ref().map(v6),
            secondary: config.secondary.iter().map(v4).collect(),
            secondary6: config.secondary6.iter().map(v6).collect(),
            set_aside: config.set_aside.clone(),
            options: config.options.clone(),
            ipam_options: config.ipam_options.clone(),
            config_from: config.name.clone(),
            labels,
            ..wanted
        })
    }
}
