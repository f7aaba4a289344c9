//! Converts the network attachments of a service.

use shoal_types::{
    NetworkId,
    spec::{NetworkAttachmentSpec, Zone},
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

/// The endpoint options that dockerd itself interprets, each with a hint for the user. All other endpoint options of a service
/// are ignored.
const READ_BY_DOCKER: [(&str, &str); 2] = [
    (
        "com.docker.network.endpoint.ifname",
        "interfaces are eth0, eth1 and so on, in the order of the networks",
    ),
    (
        "com.docker.network.endpoint.sysctls",
        "set sysctls for the whole container (Sysctls)",
    ),
];

pub(super) fn networks(
    networks: Vec<wire::NetworkAttachmentConfig>,
    resolve: &dyn Resolve,
) -> Result<Vec<NetworkAttachmentSpec>> {
    let attach = |(n, network): (usize, wire::NetworkAttachmentConfig)| {
        let field = format!("TaskTemplate.Networks[{n}]");
        for (option, instead) in READ_BY_DOCKER {
            if network.driver_opts.contains_key(option) {
                let field = format!("{field}.DriverOpts.{option}");
                return Err(SpecError::unsupported(field, instead));
            }
        }
        let id = resolve
            .network(&network.target)
            .ok_or_else(|| SpecError::NotFound {
                field: format!("{field}.Target"),
                kind: "network",
                reference: network.target.clone(),
            })?;
        Ok(NetworkAttachmentSpec {
            network: id,
            aliases: network.aliases,
        })
    };
    networks.into_iter().enumerate().map(attach).collect()
}

/// Warns about settings that are stored but have no effect.
pub fn service_warnings(spec: &wire::ServiceSpec) -> Option<Vec<String>> {
    let networks = spec.task_template.networks.iter().chain(&spec.networks);
    let options = networks.flat_map(|network| {
        let options = network.driver_opts.keys();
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
