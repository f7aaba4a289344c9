//! `--network NAME` or `--network name=,alias=,driver-opt=`, and for single containers also `ip=`, `ip6=`, `mac-address=`,
//! `link-local-ip=`, `gw-priority=`.

use std::{collections::BTreeMap, str::FromStr};

use serde_json::{Value, json};
use shoal_api_types::wire::{EndpointSettings, NetworkAttachmentConfig};

use super::{BadValue, csv, port};

/// A network that a service or container joins. The fields after `driver_options` only apply to containers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct NetworkAttachment {
    pub(crate) target: String,
    pub(crate) aliases: Vec<String>,
    pub(crate) driver_options: BTreeMap<String, String>,
    pub(crate) ipv4: String,
    pub(crate) ipv6: String,
    pub(crate) mac: String,
    pub(crate) link_local: Vec<String>,
    pub(crate) links: Vec<String>,
    pub(crate) gateway_priority: i64,
}

impl NetworkAttachment {
    /// Returns the attachment of a service to the network with this `id`.
    pub(crate) fn to_wire(&self, id: String) -> NetworkAttachmentConfig {
        NetworkAttachmentConfig {
            target: id,
            aliases: self.aliases.clone(),
            driver_opts: self.driver_options.clone(),
        }
    }

    /// Returns the endpoint settings of a container.
    pub(crate) fn endpoint(&self) -> EndpointSettings {
        let addresses = [
            (!self.ipv4.is_empty()).then(|| ("IPv4Address", json!(self.ipv4))),
            (!self.ipv6.is_empty()).then(|| ("IPv6Address", json!(self.ipv6))),
            (!self.link_local.is_empty()).then(|| ("LinkLocalIPs", json!(self.link_local))),
        ];
        let addresses: Value = addresses.into_iter().flatten().collect();
        EndpointSettings {
            ipam_config: (addresses != json!({})).then_some(addresses),
            links: super::list::non_empty(&self.links),
            aliases: super::list::non_empty(&self.aliases),
            mac_address: self.mac.clone(),
            driver_opts: Some(self.driver_options.clone()).filter(|options| !options.is_empty()),
            gw_priority: self.gateway_priority,
            ..EndpointSettings::default()
        }
    }
}

/// Parses a `KEY=VALUE` option for a network driver.
pub(crate) fn driver_option(text: &str) -> Result<(String, String), BadValue> {
    text.split_once('=')
        .filter(|(key, _)| !key.is_empty())
        .map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()))
        .ok_or_else(|| BadValue::new("invalid key value pair format in driver options"))
}

impl FromStr for NetworkAttachment {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<Self, BadValue> {
        if !port::is_long(text) {
            return Ok(Self {
                target: text.to_owned(),
                ..Self::default()
            });
        }
        let mut network = Self::default();
        for field in csv::fields(text)? {
            let lower = field.to_lowercase();
            let (key, value) = lower
                .split_once('=')
                .filter(|(key, _)| !key.is_empty())
                .ok_or_else(|| BadValue::new(format!("invalid field {field}")))?;
            let value = value.trim();
            match key.trim() {
                "name" => value.clone_into(&mut network.target),
                "alias" => network.aliases.push(value.to_owned()),
                "driver-opt" => network.driver_options.extend([driver_option(value)?]),
                "ip" => value.clone_into(&mut network.ipv4),
                "ip6" => value.clone_into(&mut network.ipv6),
                "mac-address" => value.clone_into(&mut network.mac),
                "link-local-ip" => network.link_local.push(value.to_owned()),
                "gw-priority" => {
                    network.gateway_priority = value.parse().map_err(|_| {
                        BadValue::new(format!("invalid gw-priority ({value}): invalid syntax"))
                    })?;
                }
                key => return Err(BadValue::new(format!("invalid field key {key}"))),
            }
        }
        if network.target.is_empty() {
            return Err(BadValue::new("network name/id is not specified"));
        }
        Ok(network)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_name_a_network() {
        let short: NetworkAttachment = "front".parse().unwrap();
        assert_eq!(short.target, "front");
        let long: NetworkAttachment = "name=front,alias=web,alias=www,driver-opt=a=b"
            .parse()
            .unwrap();
        assert_eq!(
            json!(long.to_wire("id".into())),
            json!({"Target": "id", "Aliases": ["web", "www"], "DriverOpts": {"a": "b"}})
        );
    }

    #[test]
    fn bad_networks_say_what_docker_says() {
        let cases = [
            ("alias=web", "network name/id is not specified"),
            ("name=a,foo", "invalid field foo"),
            ("name=a,foo=b", "invalid field key foo"),
            (
                "name=a,driver-opt=x",
                "invalid key value pair format in driver options",
            ),
            (
                "name=a,gw-priority=x",
                "invalid gw-priority (x): invalid syntax",
            ),
        ];
        for (text, message) in cases {
            assert_eq!(
                text.parse::<NetworkAttachment>().unwrap_err().to_string(),
                message
            );
        }
    }
}
