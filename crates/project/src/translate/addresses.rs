//! Turns `ipv4_address` into the service's virtual IP.
//!
//! The network reserves it as the auxiliary address `service:NAME`, so that no service that starts
//! earlier can take it. The leader assigns that address to the service with this name.

use std::net::Ipv4Addr;

use shoal_api_types::wire::IpamConfig;
use shoal_compose::Loaded;
use shoal_types::spec::Ipv4Net;

use crate::model::{desired::Desired, existing::Existing, stack::Stack};

/// Reserves the addresses, and adds a line for each to the plan. Returns a warning for each
/// unusable address.
pub fn apply(
    loaded: &mut Loaded,
    stack: &Stack<'_>,
    desired: &mut Desired,
    existing: &Existing,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for (key, service) in &loaded.project.services.0 {
        for (network, settings) in &service.networks.0 {
            let address = settings
                .as_ref()
                .map_or("", |settings| &settings.ipv4_address.0);
            if address.is_empty() {
                continue;
            }

            let name = stack.scope(key);
            let defined = loaded.project.networks.get(network);
            let network = stack.name(defined.map_or("", |found| &found.name), network);
            let reserved = if service.deploy.endpoint_mode.eq_ignore_ascii_case("dnsrr") {
                Err("endpoint_mode: dnsrr has no virtual IP")
            } else {
                reserve(desired, existing, &network, &name, address)
            };

            match reserved {
                Ok(()) => loaded.report.plan_notes.push(format!(
                    "{name}: is reached at {address}, but its tasks bind to and connect from other addresses"
                )),
                Err(why) => warnings.push(format!(
                    "WARNING: ipv4_address has no effect on {name} ({address}), because {why}"
                )),
            }
        }
    }
    warnings
}

fn reserve(
    desired: &mut Desired,
    existing: &Existing,
    network: &str,
    service: &str,
    address: &str,
) -> Result<(), &'static str> {
    let key = format!("service:{service}");
    let mut networks = desired.networks.iter_mut();
    let new = networks
        .find(|new| new.name == network && new.driver == "overlay")
        .ok_or("its network is external or is not an overlay")?;

    if let Some(old) = existing.networks.iter().find(|old| old.name == network) {
        let mut pools = old.ipam.config.iter().flatten();
        if !pools.any(|pool| pool.aux_address.get(&key).is_some_and(|old| old == address)) {
            return Err("its network was created without it: remove the stack and deploy it again");
        }
    }

    let mut pools = new
        .ipam
        .iter_mut()
        .flat_map(|ipam| ipam.config.iter_mut().flatten());
    let pool = pools
        .find(|pool| is_free(pool, address))
        .ok_or("that is not a free address in a subnet of the network's ipam.config")?;
    pool.aux_address.insert(key, address.to_owned());
    Ok(())
}

fn is_free(pool: &IpamConfig, text: &str) -> bool {
    let (Ok(subnet), Ok(address)) = (pool.subnet.parse::<Ipv4Net>(), text.parse::<Ipv4Addr>())
    else {
        return false;
    };
    let gateway = pool.gateway.parse().ok().or_else(|| subnet.nth(1));
    let special = [subnet.nth(0), gateway, subnet.nth(subnet.len() - 1)];
    subnet.contains(address)
        && !special.contains(&Some(address))
        && !pool.aux_address.values().any(|other| other == text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::{desired, load, typed};

    #[test]
    fn an_address_is_reserved_or_a_warning_says_why_not() {
        let old = json!([{"Name": "s_default", "IPAM": {"Config": [
            {"AuxiliaryAddresses": {"service:s_a": "10.9.0.2"}}
        ]}}]);
        let none = json!([]);
        for (address, networks, expected) in [
            ("10.9.0.2", &none, "is reached"),
            ("10.9.0.2", &old, "is reached"),
            ("10.9.0.3", &old, "created without it"),
            ("10.9.0.1", &none, "not a free"),
            ("10.9.0.255", &none, "not a free"),
            ("10.8.0.2", &none, "not a free"),
            ("text", &none, "not a free"),
        ] {
            let text = "services: {a: {image: x, networks: {default: {ipv4_address: IP}}}}\n\
                networks: {default: {ipam: {config: [{subnet: 10.9.0.0/24}]}}}";
            let (_root, mut loaded) = load(&[("compose.yaml", &text.replace("IP", address))]);
            let mut desired = desired(&mut loaded);
            let existing = Existing {
                networks: typed(networks.clone()),
                ..Existing::default()
            };

            let warnings = apply(&mut loaded, &Stack("s"), &mut desired, &existing);

            let plan = [loaded.report.plan_notes.concat(), warnings.concat()].concat();
            assert!(plan.contains(expected), "{plan}");
            let pools = desired.networks.remove(0).ipam.unwrap().config.unwrap();
            assert_eq!(
                pools[0].aux_address.contains_key("service:s_a"),
                expected == "is reached"
            );
            assert!(loaded.report.warnings().is_empty());
        }
    }
}
