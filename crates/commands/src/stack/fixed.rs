//! What a deployment cannot change, found before it changes anything.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use shoal_types::spec::NetworkSpec;

use super::{plan::Existing, wanted::Wanted};
use crate::json::{number, text};

/// Why the cluster would refuse a part of the stack. `all` are the services of the cluster.
pub(super) fn obstacles(wanted: &Wanted, existing: &Existing, all: &[Value]) -> Vec<String> {
    let mut found = Vec::new();
    for config in &wanted.configs {
        let name = text(config, "/Name");
        if spec(&existing.configs, name).is_some_and(|old| old["Data"] != config["Data"]) {
            found.push(format!("config {name}: {CONTENT}"));
        }
    }
    let strangers = all
        .iter()
        .filter(|other| spec(&existing.services, text(other, "/Spec/Name")).is_none());
    let strangers: Vec<_> = strangers
        .map(|other| (text(other, "/Spec/Name"), ports(&other["Spec"])))
        .collect();
    for service in &wanted.services {
        let name = text(&service.spec, "/Name");
        if spec(&existing.services, name).is_some_and(|old| mode(old) != mode(&service.spec)) {
            found.push(format!(
                "service {name}: deploy.mode cannot change; remove the service first"
            ));
        }
        let own = ports(&service.spec);
        for (holder, held) in &strangers {
            found.extend(own.intersection(held).map(|(port, protocol)| {
                format!(
                    "service {name}: port {port}/{protocol} is already in use by service {holder}"
                )
            }));
        }
    }
    found
}

/// What is to be said of a secret or config with other content.
pub(super) const CONTENT: &str = "its content cannot change; give it another name";

/// A warning for each network that is there, and not as the files have it.
pub(super) fn networks(wanted: &[Value], existing: &[Value]) -> Vec<String> {
    let differs = |new: &Value| {
        let old = existing.iter().find(|old| old["Name"] == new["Name"])?;
        let subnet = |network| text(network, "/IPAM/Config/0/Subnet");
        let flag = |key: &str| (old[key] == true) != (new[key] == true);
        let fields = [
            ("internal", flag("Internal")),
            ("attachable", flag("Attachable")),
            ("driver_opts", options(old) != options(new)),
            (
                "subnet",
                !subnet(new).is_empty() && subnet(new) != subnet(old),
            ),
        ];
        let (field, _) = fields.into_iter().find(|(_, differs)| *differs)?;
        let name = text(new, "/Name");
        Some(format!(
            "Network {name} stays as it is: {field} cannot change; give the network another name."
        ))
    };
    wanted.iter().filter_map(differs).collect()
}

/// Those of a network, without the one that the cluster adds.
fn options(network: &Value) -> BTreeMap<&String, &Value> {
    let all = network["Options"].as_object().into_iter().flatten();
    all.filter(|(key, _)| *key != NetworkSpec::VXLAN_IDS)
        .collect()
}

fn spec<'a>(objects: &'a [Value], name: &str) -> Option<&'a Value> {
    objects
        .iter()
        .map(|object| &object["Spec"])
        .find(|spec| spec["Name"] == name)
}

/// `None` for replicated services.
fn mode(spec: &Value) -> Option<&'static str> {
    ["Global", "ReplicatedJob", "GlobalJob"]
        .into_iter()
        .find(|mode| spec["Mode"][mode].is_object())
}

/// The ports of the routing mesh that a service asks for.
fn ports(spec: &Value) -> BTreeSet<(u64, &str)> {
    let ports = spec["EndpointSpec"]["Ports"]
        .as_array()
        .into_iter()
        .flatten();
    ports
        .filter(|port| port["PublishMode"] != "host")
        .map(|port| {
            (
                number(port, "/PublishedPort"),
                port["Protocol"].as_str().unwrap_or("tcp"),
            )
        })
        .filter(|(number, _)| *number != 0)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::wanted::WantedService, *};

    #[test]
    fn all_that_would_be_refused_is_named_and_a_port_of_the_stack_is_no_obstacle() {
        let service = |name: &str, mode: &str, port: u16| json!({"Name": name, "Mode": {mode: {}}, "EndpointSpec": {"Ports": [{"PublishedPort": port}]}});
        let all = [
            service("a", "Replicated", 80),
            service("other", "Global", 81),
        ]
        .map(|spec| json!({"Spec": spec}));
        let existing = Existing {
            services: all[..1].to_vec(),
            configs: vec![json!({"Spec": {"Name": "c", "Data": "old"}})],
            ..Existing::default()
        };
        let wanted = |mode, port, data: &str| Wanted {
            services: vec![WantedService {
                spec: service("a", mode, port),
                secrets: Vec::new(),
                configs: Vec::new(),
            }],
            configs: vec![json!({"Name": "c", "Data": data})],
            ..Wanted::default()
        };
        assert_eq!(
            obstacles(&wanted("Replicated", 80, "old"), &existing, &all),
            [""; 0]
        );
        assert_eq!(
            obstacles(&wanted("Global", 81, "new"), &existing, &all),
            [
                "config c: its content cannot change; give it another name",
                "service a: deploy.mode cannot change; remove the service first",
                "service a: port 81/tcp is already in use by service other",
            ]
        );
    }

    #[test]
    fn a_network_that_stays_open_is_named() {
        let old = [
            json!({"Name": "n", "Internal": false, "IPAM": {"Config": [{"Subnet": "10.0.1.0/24"}]}}),
        ];
        assert_eq!(networks(&[json!({"Name": "n"})], &old), [""; 0]);
        assert!(networks(&[json!({"Name": "n", "Internal": true})], &old)[0].contains("internal"));
        let sealed = [json!({"Name": "n", "Options": {"encrypted": ""}})];
        assert!(networks(&sealed, &old)[0].contains("driver_opts"));
        let numbered =
            [json!({"Name": "n", "Options": {"encrypted": "", NetworkSpec::VXLAN_IDS: "4097"}})];
        assert_eq!(networks(&sealed, &numbered), [""; 0]);
    }
}
