//! The networks in the generated Compose file.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{SERVICE_LABEL, Writer};
use crate::{
    json::text,
    migrate::{
        protocol::{PROJECT_LABEL, fields, is_set, items, label, name_of},
        settings,
    },
};

impl Writer<'_, '_> {
    pub(super) fn attach(&mut self, name: &str, key: &str, container: &Value, service: &mut Value) {
        let mode = text(container, "/HostConfig/NetworkMode");
        if let Some(id) = mode.strip_prefix("container:") {
            let mut all = self.services.values().flatten();
            if let Some(owner) = all.find(|other| other["Id"] == id || name_of(other) == id) {
                service["network_mode"] = json!(format!("service:{}", label(owner, SERVICE_LABEL)));
            } else {
                self.storage.problems.insert(format!(
                    "{name} uses the network of a container outside its project"
                ));
            }
            return;
        }
        if matches!(mode, "host" | "none" | "bridge" | "default") {
            if fields(&container["NetworkSettings"]["Networks"]).count() > 1 {
                self.omit(name, "its networks other than the default bridge");
            }
            service["network_mode"] = json!(mode.replace("default", "bridge"));
            return;
        }

        let automatic = [
            key,
            name_of(container),
            text(container, "/Id").get(..12).unwrap_or_default(),
        ];
        for (network, endpoint) in fields(&container["NetworkSettings"]["Networks"]) {
            let aliases = items(&endpoint["Aliases"])
                .iter()
                .map(|alias| text(alias, ""));
            let aliases: BTreeSet<&str> =
                aliases.filter(|alias| !automatic.contains(alias)).collect();
            let mut used = json!({"aliases": aliases});
            let address = &endpoint["IPAMConfig"]["IPv4Address"];
            if is_set(address) {
                used["ipv4_address"] = address.clone();
            }
            for field in [
                "/IPAMConfig/IPv6Address",
                "/IPAMConfig/LinkLocalIPs",
                "/DriverOpts",
                "/GwPriority",
            ] {
                if endpoint.pointer(field).is_some_and(is_set) {
                    self.omit(name, &format!("{} in network {network}", &field[1..]));
                }
            }

            let links = items(&endpoint["Links"]).iter().filter_map(|link| {
                let (other, alias) = text(link, "").split_once(':')?;
                let found = self
                    .services
                    .values()
                    .flatten()
                    .find(|c| name_of(c) == other);
                Some((
                    found.map(|other| label(other, SERVICE_LABEL).to_owned()),
                    alias,
                ))
            });
            for (other, alias) in links.collect::<Vec<_>>() {
                let Some(other) = other else {
                    self.omit(name, &format!("the link {alias}"));
                    continue;
                };
                // Compose adds the container's name to each link, with and without the project's.
                if self
                    .written(container)
                    .is_some_and(|written| !written.links.contains(alias))
                {
                    continue;
                }
                let (mut all, link) = (
                    items(&service["links"]).to_vec(),
                    json!(format!("{other}:{alias}")),
                );
                if !all.contains(&link) {
                    all.push(link);
                }
                service["links"] = all.into();
            }
            service["networks"][self.network(network, is_set(address))] = used;
        }
    }

    /// Defines a network, and returns its key.
    fn network(&mut self, name: &str, has_fixed_addresses: bool) -> String {
        let (survey, stack) = (self.storage.survey, &self.project.entry.project);
        let network = survey
            .networks
            .iter()
            .find(|network| network["Name"] == name)
            .unwrap_or(&Value::Null);
        let is_own = label(network, PROJECT_LABEL) == stack;
        let key = name
            .strip_prefix(&format!("{stack}_"))
            .filter(|_| is_own)
            .unwrap_or(name);
        let defined = &mut self.file["networks"][key];
        if key == name {
            defined["name"] = json!(name);
        }
        if !is_own && self.networks.iter().any(|other| other == name) {
            defined["external"] = json!(true);
            return key.to_owned();
        }

        if !is_own {
            self.project.foreign_networks.insert(name.to_owned());
        }
        defined["internal"] = json!(network["Internal"] == true);
        defined["enable_ipv6"] = json!(network["EnableIPv6"] == true);
        defined["labels"] = settings::labels(&network["Labels"], &Value::Null);
        if !matches!(text(network, "/Driver"), "bridge" | "overlay" | "") {
            self.storage.problems.insert(format!(
                "network {name} has the driver {}, which depends on the host",
                network["Driver"]
            ));
        }
        for (option, value) in fields(&network["Options"]) {
            // `shoal deploy` applies or refuses these restrictions.
            if option.ends_with("host_binding_ipv4") || option.ends_with("enable_icc") {
                defined["driver_opts"][option] = value.clone();
            } else if !option.contains(".enable_ipv") && !option.ends_with("vxlanid_list") {
                self.storage
                    .omitted
                    .insert(format!("network {name}: the option {option}"));
            }
        }
        if has_fixed_addresses {
            let pools = items(&network["IPAM"]["Config"]).iter();
            defined["ipam"]["config"] = pools
                .map(|pool| json!({"subnet": pool["Subnet"]}))
                .collect();
        }
        key.to_owned()
    }
}
