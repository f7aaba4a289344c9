//! Converts the network attachments of a service.

use std::collections::BTreeMap;

use shoal_types::{
    NetworkId,
    spec::{InterfaceSysctl, NetworkAttachmentSpec, Zone},
};

use super::error::{Result, SpecError};
use crate::wire;

/// Resolves the names and ids that a spec refers to.
pub trait Resolve {
    fn network(&self, reference: &str) -> Option<NetworkId>;

    /// Looks up a time zone such as `Europe/Berlin`.
    fn time_zone(&self, _name: &str) -> Option<Zone> {
        None
    }
}

/// The endpoint option that names the interface. Services do not support it.
const INTERFACE_NAME: &str = "com.docker.network.endpoint.ifname";

/// Parses the sysctls in an endpoint's driver options.
pub fn interface_sysctls(options: &wire::Map, field: &str) -> Result<Vec<InterfaceSysctl>> {
    let text = options.get(InterfaceSysctl::OPTION);
    InterfaceSysctl::parse_list(text.map_or("", String::as_str))
        .map_err(|error| SpecError::invalid(field, error.to_string()))
}

/// The sysctls of a task's interfaces, by network.
type Sysctls = BTreeMap<NetworkId, Vec<InterfaceSysctl>>;

pub(super) fn networks(
    networks: Vec<wire::NetworkAttachmentConfig>,
    resolve: &dyn Resolve,
) -> Result<(Vec<NetworkAttachmentSpec>, Sysctls)> {
    let mut sysctls = Sysctls::new();
    let attach = |(n, network): (usize, wire::NetworkAttachmentConfig)| {
        let field = format!("TaskTemplate.Networks[{n}]");
        if network.driver_opts.contains_key(INTERFACE_NAME) {
            return Err(SpecError::unsupported(
                format!("{field}.DriverOpts.{INTERFACE_NAME}"),
                "interfaces are eth0, eth1 and so on, in the order of the networks",
            ));
        }
        let id = resolve
            .network(&network.target)
            .ok_or_else(|| SpecError::NotFound {
                field: format!("{field}.Target"),
                kind: "network",
                reference: network.target.clone(),
            })?;
        let own = interface_sysctls(&network.driver_opts, &format!("{field}.DriverOpts"))?;
        if !own.is_empty() {
            sysctls.insert(id, own);
        }
        Ok(NetworkAttachmentSpec {
            network: id,
            aliases: network.aliases,
        })
    };
    let networks = networks.into_iter().enumerate().map(attach);
    let networks = networks.collect::<Result<_>>()?;
    Ok((networks, sysctls))
}

/// Warns about settings that are stored but have no effect.
pub fn service_warnings(spec: &wire::ServiceSpec) -> Option<Vec<String>> {
    let networks = spec.task_template.networks.iter().chain(&spec.networks);
    let options = networks.flat_map(|network| {
        let options = network.driver_opts.keys();
        let options = options.filter(|option| *option != InterfaceSysctl::OPTION);
        options.map(|option| {
            format!(
                "the option {option} of network {} has no effect",
                network.target
            )
        })
    });
    let warnings: Vec<String> = options
        .chain(super::options::warnings(&spec.labels))
        .collect();
    (!warnings.is_empty()).then_some(warnings)
}
