//! Chooses the driver of a new network, and checks the settings that depend on it.

use shoal_api_types::convert::{Result, SpecError};
use shoal_engine::network::LocalDriver;
use shoal_types::spec::{Lan, LanDriver, SwarmLan};

use crate::wire;

/// Returns the driver if the request is for a local network.
pub(crate) fn local_driver(request: &wire::NetworkCreate) -> Option<LocalDriver> {
    if !matches!(request.scope.as_str(), "" | "local") || request.ingress {
        return None;
    }
    match request.driver.as_str() {
        _ if request.config_only => Some(LocalDriver::ConfigOnly),
        "" | "default" | "bridge" => Some(LocalDriver::Bridge),
        name => LanDriver::named(name).map(LocalDriver::Lan),
    }
}

/// Returns the name in `ConfigFrom`, or an empty string. Refuses settings that conflict with it or with `ConfigOnly`.
pub(super) fn config_from(request: &wire::NetworkCreate) -> Result<String> {
    let name = request.config_from.clone().unwrap_or_default().network;
    let is_shared = request.ingress || request.attachable || request.scope == "swarm";
    if request.config_only && (is_shared || request.internal) {
        let message = "a configuration network has only subnets, driver options and labels: \
                       set --internal, --attachable and --scope on the network that uses it";
        return Err(SpecError::forbidden("ConfigOnly", message));
    }
    let ipam = request.ipam.as_ref().and_then(|ipam| ipam.config.as_ref());
    let has_addresses =
        ipam.is_some_and(|pools| !pools.is_empty()) || request.enable_ipv6 == Some(true);
    let message = if name.is_empty() {
        return Ok(name);
    } else if request.config_only {
        "a configuration network cannot depend on another configuration network"
    } else if has_addresses || !request.options.is_empty() {
        "subnets, IPv6 and driver options are not supported if the network depends on a configuration network: set them there"
    } else {
        return Ok(name);
    };
    Err(SpecError::forbidden("ConfigFrom", message))
}

/// Returns the settings of a swarm network whose driver is `macvlan` or `ipvlan`.
pub(super) fn swarm_lan(request: &wire::NetworkCreate) -> Result<Option<SwarmLan>> {
    let config = config_from(request)?;
    let Some(driver) = LanDriver::named(&request.driver) else {
        if config.is_empty() {
            return Ok(None);
        }
        let message = "in the scope swarm, only the macvlan and ipvlan drivers can use a configuration network";
        return Err(SpecError::invalid("ConfigFrom", message));
    };
    if request.ingress {
        let message = "the ingress network must have the overlay driver";
        return Err(SpecError::invalid("Ingress", message));
    }
    if !config.is_empty() {
        if config.len() > super::network::MAX_NAME {
            return Err(SpecError::invalid("ConfigFrom", "the name is too long"));
        }
        return Ok(Some(SwarmLan::PerNode {
            driver,
            config,
            resolved: None,
        }));
    }
    let lan = Lan::parse(driver, &request.options);
    let lan =
        lan.map_err(|e| SpecError::invalid(format!("Options.{}", e.option), e.to_string()))?;
    if lan.parent.is_none() {
        let message = format!(
            "a {} network in the scope swarm needs a parent interface: use -o parent=NAME or --config-from",
            driver.name()
        );
        return Err(SpecError::invalid("Options.parent", message));
    }
    Ok(Some(SwarmLan::Shared(lan)))
}
