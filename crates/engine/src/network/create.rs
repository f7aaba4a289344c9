//! Creates local networks.

use std::sync::Arc;

use shoal_network::Ipv6Net;
use shoal_types::{
    ContainerId,
    spec::{Ipam, Ipv4Net, Lan, LanDriver, LanMode},
};

use super::{
    Inner, Networks,
    addresses::{self, check_free},
    error::NetworkError,
    model::{BRIDGE, LocalDriver, LocalNetwork, NewNetwork, Pool},
    options,
    pool6::Pool6,
};
use crate::{clock, json_file, spawn::blocking};

impl Networks {
    pub async fn create(&self, wanted: NewNetwork) -> Result<Arc<LocalNetwork>, NetworkError> {
        let mut wanted = self.copy_config(wanted)?;
        if wanted.driver == LocalDriver::Bridge {
            self.defaults.apply(&mut wanted);
        }
        options::check(&wanted.options)?;
        if wanted.driver == LocalDriver::Bridge {
            self.check_bridge_name(&wanted).await?;
        }
        let lan = check_driver(&wanted)?;
        if let Some(parent) = lan.as_ref().and_then(|lan| lan.parent.clone()) {
            self.datapath.check_parent(parent).await?;
        }
        let of_host = self.datapath.taken_subnets().await;
        let network = {
            let mut inner = self.inner();
            check_conflicts(&inner, &wanted, lan.as_ref())?;
            let (first, secondary) = self.pools(&inner, &wanted, &of_host)?;
            let mut pools6 = self.pools6(&inner, &wanted)?.into_iter();
            let network = Arc::new(LocalNetwork {
                id: ContainerId::from_random(rand::random()).to_string(),
                name: wanted.name,
                created: clock::now(),
                subnet: first.subnet,
                gateway: first.gateway,
                range: first.range,
                v6: pools6.next(),
                set_aside: wanted.set_aside,
                internal: wanted.internal,
                attachable: wanted.attachable,
                labels: wanted.labels,
                options: wanted.options,
                ipam_options: wanted.ipam_options,
                driver: wanted.driver,
                secondary,
                secondary6: pools6.collect(),
                config_from: wanted.config_from,
            });
            // This reserves the name.
            inner.own.insert(network.id.clone(), network.clone());
            network
        };
        let (path, content) = (self.path(&network.id), network.clone());
        let stored = blocking(move || json_file::write_durably(&path, &*content));
        if let Err(error) = stored.await {
            self.inner().own.remove(&network.id);
            return Err(error.into());
        }
        if network.exists_without_containers() {
            self.inner().made.insert(network.id.clone());
            self.apply_or_warn().await;
        }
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

    /// Chooses or checks the first IPv4 subnet and the others. `of_host` are the subnets that the host has routes to.
    fn pools(
        &self,
        inner: &Inner,
        wanted: &NewNetwork,
        of_host: &[Ipv4Net],
    ) -> Result<(Pool, Vec<Pool>), NetworkError> {
        let pools = rivals(inner, wanted).flat_map(LocalNetwork::pools);
        let mut used: Vec<Ipv4Net> = pools.map(|pool| pool.subnet).collect();
        used.extend(self.defaults.reserved().filter(|_| wanted.name != BRIDGE));
        // A LAN's subnet is normally one of the host's.
        let is_bridge = wanted.driver == LocalDriver::Bridge;
        let routes: &[Ipv4Net] = if is_bridge { of_host } else { &[] };
        let mut decide = |ipam: &Ipam| {
            let subnet = if let Some(subnet) = ipam.subnet.filter(|net| !net.is_size_only()) {
                check_free(subnet, &used, routes)?;
                subnet
            } else {
                let own = inner.own.values().flat_map(|network| network.pools());
                let of_swarm = inner.swarm.iter().flatten().map(|network| network.subnet);
                let mut all: Vec<Ipv4Net> = own.map(|pool| pool.subnet).chain(of_swarm).collect();
                all.extend(used.iter().chain(of_host));
                addresses::free_subnet_of_size(
                    &self.defaults.pools,
                    &all,
                    ipam.subnet.map(Ipv4Net::prefix),
                )
                .ok_or(NetworkError::NoSubnet)?
            };
            if !is_bridge && subnet.prefix() < 8 {
                let message = format!("subnet {subnet} is too large: use a /8 or smaller");
                return Err(NetworkError::Invalid(message));
            }
            used.push(subnet);
            let gateway = ipam.gateway.or_else(|| subnet.nth(1));
            let gateway = gateway.filter(|gateway| addresses::is_host(subnet, *gateway));
            let gateway = gateway.ok_or_else(|| {
                NetworkError::Invalid(format!("{subnet} has no room for a gateway and containers"))
            })?;
            Ok::<_, NetworkError>(Pool {
                subnet,
                gateway,
                range: ipam.range,
            })
        };
        let first = decide(&Ipam {
            subnet: wanted.subnet,
            gateway: wanted.gateway,
            range: wanted.range,
        })?;
        let secondary = wanted.secondary.iter().map(decide);
        Ok((first, secondary.collect::<Result<_, _>>()?))
    }

    fn pools6(&self, inner: &Inner, wanted: &NewNetwork) -> Result<Vec<Pool6>, NetworkError> {
        let others = rivals(inner, wanted).flat_map(LocalNetwork::pools6);
        let mut used: Vec<Ipv6Net> = others.map(|pool| pool.subnet).collect();
        let mut pools = Vec::new();
        for new in wanted.v6.iter().chain(&wanted.secondary6) {
            let pool = new.clone().decided(self.datapath.uplinks6(), &used)?;
            used.push(pool.subnet);
            pools.push(pool);
        }
        Ok(pools)
    }
}

/// Returns the networks whose subnets the new network must not overlap. A configuration-only network uses no addresses.
fn rivals<'a>(inner: &'a Inner, wanted: &NewNetwork) -> impl Iterator<Item = &'a LocalNetwork> {
    let driver = wanted.driver;
    let all = inner.own.values().map(Arc::as_ref);
    all.filter(move |other| ![driver, other.driver].contains(&LocalDriver::ConfigOnly))
}

/// Checks the settings that depend on the driver, and returns those of a `macvlan` or `ipvlan` network.
fn check_driver(wanted: &NewNetwork) -> Result<Option<Lan>, NetworkError> {
    let parse = |driver| {
        let parsed = Lan::parse(driver, &wanted.options);
        parsed.map_err(|error| NetworkError::Invalid(error.to_string()))
    };
    match wanted.driver {
        LocalDriver::Bridge if wanted.secondary.is_empty() && wanted.secondary6.is_empty() => {
            Ok(None)
        }
        LocalDriver::Bridge => Err(NetworkError::Forbidden(
            "bridge driver doesn't support multiple subnets: use macvlan or ipvlan".to_owned(),
        )),
        LocalDriver::Lan(_) if shoal_network::rootless::is_active() => Err(NetworkError::Invalid(
            "macvlan and ipvlan are not available without root on the host: use a bridge network, and publish the ports".to_owned(),
        )),
        LocalDriver::Lan(driver) => parse(driver).map(Some),
        // Either driver may use the options later.
        LocalDriver::ConfigOnly => {
            parse(LanDriver::Macvlan)?;
            parse(LanDriver::Ipvlan).map(|_| None)
        }
    }
}

fn check_conflicts(
    inner: &Inner,
    wanted: &NewNetwork,
    lan: Option<&Lan>,
) -> Result<(), NetworkError> {
    if inner.own.values().any(|other| other.name == wanted.name) {
        return Err(NetworkError::Exists(wanted.name.clone()));
    }
    let config = &wanted.config_from;
    if !config.is_empty() && inner.config_named(config).is_none() {
        return Err(NetworkError::NotFound(config.clone()));
    }
    if inner.swarm_configs.contains(config) {
        return Err(NetworkError::Forbidden(format!(
            "configuration network {config:?} is in use by a swarm network"
        )));
    }
    let Some((lan, parent)) = lan.and_then(|lan| Some((lan, lan.parent.as_ref()?))) else {
        return Ok(());
    };
    let excludes = |other: Lan| other.parent == lan.parent && !can_share(other.mode, lan.mode);
    let mut others = inner.own.values();
    match others.find(|other| other.lan().is_some_and(excludes)) {
        Some(other) => Err(NetworkError::Forbidden(format!(
            "network {} is already using parent interface {parent} with a driver or mode that cannot share it",
            other.name
        ))),
        None => Ok(()),
    }
}

/// Whether the kernel allows both modes on one parent. The mode of `ipvlan` is a setting of the parent.
fn can_share(a: LanMode, b: LanMode) -> bool {
    match (a, b) {
        (LanMode::Macvlan(_), LanMode::Macvlan(_)) => true,
        (LanMode::Ipvlan(..), _) => a == b,
        _ => false,
    }
}
