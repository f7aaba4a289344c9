//! Legacy container links (`--link`), which give one container an alias for another.
//!
//! On the default `bridge` network, which has no DNS for container names, the linked container must already be running, and its
//! ports and environment are passed as environment variables. On a user-defined network it may start and stop at any time.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use shoal_types::{ContainerId, spec::Protocol};

use super::{Attachment, Desired, Membership, create::exposed, entry::Entry, etc::LinkHost};
use crate::{
    blueprint::NetworkMode,
    container::{StepError, make},
    engine::{Engine, Inner},
    error::EngineError,
    image_config::image_config,
    network::model::BRIDGE,
    table::Key,
};

/// A linked container and its alias. On `bridge` the container is identified by id; elsewhere by name, which a replacement may
/// reuse.
pub(crate) type Link = (String, String);

/// The data of a linked container that is exported as environment variables, prefixed with its alias.
struct Exports {
    addr: Ipv4Addr,
    /// `/CONTAINER/ALIAS`.
    name: String,
    ports: BTreeSet<(u16, Protocol)>,
    env: Vec<String>,
}

impl Engine {
    /// Resolves the links of a container that joins these networks.
    pub(crate) fn find_links(
        &self,
        links: &[Link],
        networks: &[Membership],
    ) -> Result<Vec<Link>, EngineError> {
        let is_in_bridge = self.inner.is_in_bridge(networks);
        let links = links.iter().map(|(other, alias)| {
            let other = match self.entry(other) {
                Ok(entry) if is_in_bridge => self.network_owner(entry)?.to_string(),
                Ok(entry) => entry.name(),
                Err(_) if !is_in_bridge => other.trim_start_matches('/').to_owned(),
                Err(_) => {
                    let text = format!("could not get container for {other}");
                    return Err(EngineError::Invalid(text));
                }
            };
            Ok((other, alias.clone()))
        });
        links.collect()
    }

    /// Follows `--network container:` to the container that has the address.
    fn network_owner(&self, mut entry: Arc<Entry>) -> Result<ContainerId, EngineError> {
        let mut visited = BTreeSet::new();
        while visited.insert(entry.id) {
            let desired = entry.desired();
            let owner = match desired.blueprint.network {
                NetworkMode::Of(owner) => owner.to_string(),
                NetworkMode::Unresolved => desired.blueprint.host.network_owner.clone(),
                NetworkMode::Own | NetworkMode::None => break,
                NetworkMode::Host => {
                    return Err(EngineError::Invalid(format!(
                        "conflicting options: host type networking can't be used with links: {} uses the host's network",
                        entry.name()
                    )));
                }
            };
            let missing = |_| EngineError::Invalid(format!("could not get container for {owner}"));
            entry = self.entry(&owner).map_err(missing)?;
        }
        Ok(entry.id)
    }
}

impl Desired {
    /// Removes the links that were set only in `network`. Links in `bridge` stay, because they
    /// belong to the container's `HostConfig`.
    pub(crate) fn remove_links_of(&mut self, network: &str) {
        self.links.retain(|link| {
            let scope = scope_of(&self.networks, link);
            !matches!(scope[..], [only] if only.network == network && only.name != BRIDGE)
        });
    }
}

impl Inner {
    fn is_in_bridge(&self, networks: &[Membership]) -> bool {
        let first = networks.first();
        let first = first.and_then(|first| self.networks.get(&first.network));
        first.is_some_and(|network| network.name == BRIDGE)
    }

    fn linked(&self, other: &str) -> Option<Arc<Entry>> {
        let containers = self.containers();
        let by_id = other.parse().ok().and_then(|id| containers.get(&id));
        let found = by_id.or_else(|| containers.standalone(other, Key::Name).next());
        found.cloned()
    }

    /// Returns the private DNS names that the container's links define.
    pub(crate) fn links(&self, desired: &Desired) -> BTreeMap<String, Vec<Ipv4Addr>> {
        let mut names: BTreeMap<String, Vec<Ipv4Addr>> = BTreeMap::new();
        for link @ (other, alias) in &desired.links {
            let Some(entry) = self.linked(other) else {
                continue;
            };
            let Some(addr) = address(&entry, desired, link) else {
                continue;
            };
            let hostname = make::hostname(&entry.desired().blueprint, &self.tools.hostname);
            let own = [
                alias.clone(),
                entry.name(),
                entry.id.short().to_owned(),
                hostname,
            ];
            for name in BTreeSet::from(own) {
                names.entry(name).or_default().push(addr);
            }
        }
        names
    }

    /// The hosts file entries for the links of a container in `bridge`.
    pub(crate) fn link_hosts(&self, desired: &Desired) -> Vec<LinkHost> {
        if desired.links.is_empty() || !self.is_in_bridge(&desired.networks) {
            return Vec::new();
        }
        let host = |link: &Link| {
            let (other, alias) = link;
            let entry = self.linked(other)?;
            Some(LinkHost {
                addr: address(&entry, desired, link)?,
                alias: alias.clone(),
                hostname: make::hostname(&entry.desired().blueprint, &self.tools.hostname),
                name: entry.name(),
            })
        };
        desired.links.iter().filter_map(host).collect()
    }

    /// Returns the environment variables for the links of a container in `bridge`. The linked containers must be running.
    pub(crate) fn link_variables(&self, desired: &Desired) -> Result<Vec<String>, StepError> {
        let has_variables = desired.blueprint.network == NetworkMode::Own
            && !desired.links.is_empty()
            && self.is_in_bridge(&desired.networks);
        if !has_variables {
            return Ok(Vec::new());
        }
        let own = &desired.blueprint.name;
        let mut all = Vec::new();
        for link @ (other, alias) in &desired.links {
            let entry = self.linked(other);
            let name = entry
                .as_ref()
                .map_or_else(|| other.clone(), |entry| entry.name());
            let Some(entry) = entry.filter(|entry| entry.observed().pid != 0) else {
                // Docker's message.
                return Err(StepError::Permanent(format!(
                    "Cannot link to a non running container: /{name} AS /{own}/{alias}"
                )));
            };
            let Some(addr) = address(&entry, desired, link) else {
                return Err(StepError::Permanent(format!(
                    "Cannot link to /{name}, as it does not belong to the default network"
                )));
            };

            let (ports, env) = self.exports_of(&entry.desired());
            let exports = Exports {
                addr,
                name: format!("/{own}/{alias}"),
                ports,
                env,
            };
            all.extend(exports.variables(alias));
        }
        Ok(all)
    }

    /// Returns the exposed ports and the environment of a container, including those of its image.
    fn exports_of(&self, desired: &Desired) -> (BTreeSet<(u16, Protocol)>, Vec<String>) {
        let image = self.tools.images.get(&desired.image_id).ok();
        let config = image_config(image.as_deref());
        let of_image = config.exposed_ports().iter().flatten();
        let asked = desired.request["ExposedPorts"].as_object();
        let texts = asked.into_iter().flatten().map(|(text, _)| text);
        let exposed = texts.chain(of_image).filter_map(|text| exposed(text));
        let published = desired.ports.iter().map(|p| (p.target, p.protocol));
        let env = config.env().clone().unwrap_or_default().into_iter();
        let env = env.chain(desired.blueprint.spec.env.clone());
        (exposed.chain(published).collect(), env.collect())
    }

    /// Wakes the workers of running containers that are linked to this one.
    pub(crate) fn wake_linked(&self, entry: &Entry) {
        let (id, name) = (entry.id.to_string(), entry.name());
        for other in self.containers().values() {
            let desired = other.desired();
            if desired.links.iter().any(|(to, _)| *to == id || *to == name) {
                other.wake.notify_one();
            }
        }
    }
}

/// Returns the networks in which a link was set. Release 0.3.0 did not store them.
fn scope_of<'a>(networks: &'a [Membership], link: &Link) -> Vec<&'a Membership> {
    networks
        .iter()
        .filter(|own| own.links.contains(link))
        .collect()
}

/// Returns the address of a link's running target in the link's network. A link in `bridge` may use
/// any shared network, and a link without a stored network may use any address.
fn address(entry: &Entry, desired: &Desired, link: &Link) -> Option<Ipv4Addr> {
    let mut scope = scope_of(&desired.networks, link);
    let is_unscoped = scope.is_empty();
    if is_unscoped || scope.iter().any(|own| own.name == BRIDGE) {
        scope = desired.networks.iter().collect();
    }

    let observed = entry.observed();
    let is_shared = |attachment: &&Attachment| {
        let mut own = scope.iter();
        own.any(|own| [&attachment.network, &attachment.requested_as].contains(&&own.network))
    };
    let attachments = &observed.run.attachments;
    let attachment = attachments
        .iter()
        .find(is_shared)
        .or_else(|| attachments.first().filter(|_| is_unscoped));
    attachment
        .filter(|_| observed.pid != 0)
        .map(|attachment| attachment.addr)
}

impl Exports {
    fn variables(&self, alias: &str) -> Vec<String> {
        // These variables are specific to the linked container's image, and are not exported.
        const LEFT_OUT: [&str; 2] = ["HOME", "PATH"];
        let prefix = alias.to_ascii_uppercase().replace('-', "_");
        let addr = self.addr;
        let mut all = vec![format!("{prefix}_NAME={}", self.name)];
        let of_tcp = |port: &&(u16, Protocol)| port.1 == Protocol::Tcp;
        let first_tcp = self.ports.iter().find(of_tcp);
        if let Some((port, protocol)) = first_tcp.or_else(|| self.ports.first()) {
            let protocol = protocol.as_str();
            all.push(format!("{prefix}_PORT={protocol}://{addr}:{port}"));
        }
        for (port, protocol) in &self.ports {
            let protocol = protocol.as_str();
            let one = format!("{prefix}_PORT_{port}_{}", protocol.to_ascii_uppercase());
            all.push(format!("{one}={protocol}://{addr}:{port}"));
            all.push(format!("{one}_ADDR={addr}"));
            all.push(format!("{one}_PORT={port}"));
            all.push(format!("{one}_PROTO={protocol}"));
        }
        let given = self.env.iter().filter_map(|entry| entry.split_once('='));
        let given = given.filter(|(key, _)| !LEFT_OUT.contains(key));
        all.extend(given.map(|(key, value)| format!("{prefix}_ENV_{key}={value}")));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_those_that_programs_know() {
        let exports = Exports {
            addr: [172, 17, 0, 5].into(),
            name: "/web/my-db".to_owned(),
            ports: [(53, Protocol::Udp), (5432, Protocol::Tcp)].into(),
            env: ["PATH=/bin", "PGDATA=/data", "NONE"]
                .map(str::to_owned)
                .into(),
        };
        let expected = [
            "MY_DB_NAME=/web/my-db",
            "MY_DB_PORT=tcp://172.17.0.5:5432",
            "MY_DB_PORT_53_UDP=udp://172.17.0.5:53",
            "MY_DB_PORT_53_UDP_ADDR=172.17.0.5",
            "MY_DB_PORT_53_UDP_PORT=53",
            "MY_DB_PORT_53_UDP_PROTO=udp",
            "MY_DB_PORT_5432_TCP=tcp://172.17.0.5:5432",
            "MY_DB_PORT_5432_TCP_ADDR=172.17.0.5",
            "MY_DB_PORT_5432_TCP_PORT=5432",
            "MY_DB_PORT_5432_TCP_PROTO=tcp",
            "MY_DB_ENV_PGDATA=/data",
        ];
        assert_eq!(exports.variables("my-db"), expected);
    }
}
