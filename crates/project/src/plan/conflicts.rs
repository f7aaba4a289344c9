//! Detects, before a deployment starts, the changes that it would be unable to make.

use std::collections::BTreeSet;

use shoal_api_types::wire::{Ipam, Map, NetworkCreate, NetworkInspect, Service, ServiceSpec};
use shoal_types::spec::{Cidr, NetworkSpec};

use crate::model::{desired::Desired, existing::Existing};

/// Returns the reasons why the cluster would refuse parts of the stack. `all` holds every service in the cluster.
pub(crate) fn find(desired: &Desired, existing: &Existing, all: &[Service]) -> Vec<String> {
    let mut found = Vec::new();
    for config in &desired.configs {
        let mut old = existing.configs.iter().map(|old| &old.spec);
        if existing.replaced.is_unsupported
            && old.any(|old| old.name == config.name && old.data != config.data)
        {
            found.push(format!(
                "config {}: Docker cannot change its content; give it another name",
                config.name
            ));
        }
    }
    let others = all
        .iter()
        .filter(|other| other.is_published() && existing.service(&other.spec.name).is_none());
    let others: Vec<_> = others
        .map(|other| (&other.spec.name, ingress_ports(&other.spec)))
        .collect();
    for spec in desired.services.iter().map(|service| &service.spec) {
        let name = &spec.name;
        if existing.replaced.is_unsupported
            && existing
                .service(name)
                .is_some_and(|old| mode(&old.spec) != mode(spec))
        {
            found.push(format!(
                "service {name}: Docker cannot change deploy.mode; remove the service first"
            ));
        }
        let own = ingress_ports(spec);
        for (other, taken) in &others {
            found.extend(own.intersection(taken).map(|(port, protocol)| {
                format!(
                    "service {name}: port {port}/{protocol} is already in use by service {other}"
                )
            }));
        }
    }
    found
}

/// Returns a warning for each existing network that differs from its definition.
pub(crate) fn networks(desired: &[NetworkCreate], existing: &[NetworkInspect]) -> Vec<String> {
    let differs = |new: &NetworkCreate| {
        let old = existing.iter().find(|old| old.name == new.name)?;
        let is_new = |subnet: &str| subnets(&old.ipam).all(|known| !is_same_subnet(known, subnet));
        let fields = [
            ("internal", old.internal != new.internal),
            ("attachable", old.attachable != new.attachable),
            (
                "driver_opts",
                user_options(old.options.clone().unwrap_or_default())
                    != user_options(new.options.clone()),
            ),
            (
                "enable_ipv6",
                old.enable_ipv6 != (new.enable_ipv6 == Some(true)),
            ),
            ("subnet", new.ipam.iter().flat_map(subnets).any(is_new)),
        ];
        let (field, _) = fields.into_iter().find(|(_, differs)| *differs)?;
        let name = &new.name;
        Some(format!(
            "Network {name} is unchanged: {field} cannot change; give the network another name."
        ))
    };
    desired.iter().filter_map(differs).collect()
}

fn subnets(ipam: &Ipam) -> impl Iterator<Item = &str> {
    let subnets = ipam
        .config
        .iter()
        .flatten()
        .map(|config| config.subnet.as_str());
    subnets.filter(|subnet| !subnet.is_empty())
}

/// Compares subnets by value, because an IPv6 address has several spellings. An unspecified
/// address asks only for a size.
fn is_same_subnet(known: &str, wanted: &str) -> bool {
    match (known.parse::<Cidr>(), wanted.parse::<Cidr>()) {
        (Ok(known), Ok(wanted)) if wanted.addr.is_unspecified() => known.prefix == wanted.prefix,
        (known, wanted) => known == wanted,
    }
}

/// Removes the driver option that the cluster adds.
fn user_options(mut options: Map) -> Map {
    options.remove(NetworkSpec::VXLAN_IDS);
    options
}

/// Returns a value for comparing the modes of services. A spec without a mode counts as replicated.
fn mode(spec: &ServiceSpec) -> [bool; 3] {
    let mode = &spec.mode;
    [
        mode.global.is_some(),
        mode.replicated_job.is_some(),
        mode.global_job.is_some(),
    ]
}

/// The routing mesh ports that a service requests, with their protocols.
fn ingress_ports(spec: &ServiceSpec) -> BTreeSet<(u32, &str)> {
    let ports = spec
        .ports()
        .iter()
        .filter(|port| port.publish_mode != "host" && port.published_port != 0);
    ports
        .map(|port| (port.published_port, port.protocol_and_mode().0))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{model::desired::DesiredService, tests::typed};

    #[test]
    fn a_changed_config_is_an_obstacle_only_for_an_older_leader() {
        let desired = Desired {
            configs: typed(json!([{"Name": "c", "Data": "bmV3"}])),
            ..Desired::default()
        };
        let mut existing = Existing {
            configs: typed(json!([{"Spec": {"Name": "c", "Data": "b2xk"}}])),
            ..Existing::default()
        };
        assert_eq!(find(&desired, &existing, &[]), [""; 0]);
        existing.replaced.is_unsupported = true;
        assert!(find(&desired, &existing, &[])[0].starts_with("config c: "));
    }

    #[test]
    fn every_obstacle_is_reported_but_the_stack_s_own_ports_are_not() {
        let service = |name: &str, mode: &str, port: u16| json!({"Name": name, "Mode": {mode: {}}, "EndpointSpec": {"Ports": [{"PublishedPort": port}]}});
        let all = [
            service("a", "Replicated", 80),
            service("other", "Global", 81),
        ]
        .map(|spec| typed::<Service>(json!({"Spec": spec})));
        let mut existing = Existing {
            services: all[..1].to_vec(),
            ..Existing::default()
        };
        let desired = |mode, port| Desired {
            services: vec![DesiredService {
                spec: typed(service("a", mode, port)),
                ..DesiredService::default()
            }],
            ..Desired::default()
        };
        assert_eq!(find(&desired("Global", 80), &existing, &all), [""; 0]);
        existing.replaced.is_unsupported = true;
        assert_eq!(
            find(&desired("Global", 81), &existing, &all),
            [
                "service a: Docker cannot change deploy.mode; remove the service first",
                "service a: port 81/tcp is already in use by service other",
            ]
        );
    }

    #[test]
    fn a_network_that_cannot_change_is_reported() {
        let networks = |new: &[serde_json::Value], old: &[serde_json::Value]| {
            networks(&typed::<Vec<_>>(new.into()), &typed::<Vec<_>>(old.into()))
        };
        let old = [
            json!({"Name": "n", "Internal": false, "IPAM": {"Config": [{"Subnet": "10.0.1.0/24"}]}}),
        ];
        assert_eq!(networks(&[json!({"Name": "n"})], &old), [""; 0]);
        assert!(networks(&[json!({"Name": "n", "Internal": true})], &old)[0].contains("internal"));
        assert!(networks(&[json!({"Name": "n", "EnableIPv6": true})], &old)[0].contains("ipv6"));
        let encrypted = [json!({"Name": "n", "Options": {"encrypted": ""}})];
        assert!(networks(&encrypted, &old)[0].contains("driver_opts"));
        let numbered =
            [json!({"Name": "n", "Options": {"encrypted": "", NetworkSpec::VXLAN_IDS: "4097"}})];
        assert_eq!(networks(&encrypted, &numbered), [""; 0]);
    }
}
