//! Links a service that reads the API socket to the containers that it must see. The socket lists
//! only the containers of its own node.

use std::collections::BTreeSet;

use shoal_api_types::{convert::options, wire::ServiceSpec};

use crate::model::{desired::Desired, spec::mounts};

/// The prefixes of the labels with which proxies find their backends.
const PROXY_LABELS: [&str; 2] = ["traefik.", "caddy"];

/// The services that are placed beside a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// All, except those that are meant to spread over the nodes.
    Stack,
    /// Those that have the labels or variables of a proxy.
    Backends,
    Nothing,
}

/// Returns the services that look for containers through the API socket.
pub(crate) fn find(desired: &Desired) -> Vec<String> {
    let specs = desired.services.iter().map(|service| &service.spec);
    // Only a proxy that lists services can read the labels under `deploy`.
    let has_swarm_labels = specs
        .clone()
        .any(|spec| spec.labels.keys().any(|key| is_proxy_label(key)));
    if has_swarm_labels && !specs.clone().any(is_backend) {
        return Vec::new();
    }

    let proxies =
        specs.filter(|spec| mounts_socket(spec) && !is_global(spec) && !mentions_swarm(spec));
    proxies.map(|spec| spec.name.clone()).collect()
}

/// Adds the services within `reach` to the group of `proxy`, and returns the names of the others.
pub(crate) fn link(desired: &mut Desired, proxy: &str, reach: Reach) -> Vec<String> {
    let (mut near, mut far) = (BTreeSet::new(), Vec::new());
    let specs = desired.services.iter().map(|service| &service.spec);
    for spec in specs.filter(|spec| spec.name != proxy && !is_global(spec) && !spec.mode.is_job()) {
        let is_near = match reach {
            Reach::Stack => is_backend(spec) || !spreads(spec),
            Reach::Backends => is_backend(spec),
            Reach::Nothing => false,
        };
        if is_near {
            near.insert(spec.name.clone());
        } else {
            far.push(spec.name.clone());
        }
    }

    let service = desired
        .services
        .iter_mut()
        .find(|service| service.spec.name == proxy);
    if let Some(service) = service.filter(|_| !near.is_empty()) {
        let label = service
            .spec
            .labels
            .entry(options::GROUP_WITH.to_owned())
            .or_default();
        near.extend(label.split_terminator(',').map(str::to_owned));
        *label = Vec::from_iter(near).join(",");
    }
    far
}

pub(crate) fn is_global(spec: &ServiceSpec) -> bool {
    spec.mode.global.is_some() || spec.mode.global_job.is_some()
}

fn mounts_socket(spec: &ServiceSpec) -> bool {
    mounts(spec).iter().any(|mount| {
        let name = mount.source.rsplit('/').next();
        mount.kind == "bind" && matches!(name, Some("docker.sock" | "shoal.sock"))
    })
}

/// Returns whether an argument or variable enables a mode for Swarm, as `--providers.swarm` does.
fn mentions_swarm(spec: &ServiceSpec) -> bool {
    let containers = spec.task_template.container_spec.iter();
    let mut settings = containers.flat_map(|c| c.command.iter().chain(&c.args).chain(&c.env));
    settings.any(|setting| {
        let setting = setting.to_lowercase();
        let (key, value) = setting.split_once('=').unwrap_or((&setting, "true"));
        let is_enabled = key.contains("swarm") && !matches!(value, "" | "0" | "false");
        is_enabled || key.contains("providers.swarm.") || value == "swarm"
    })
}

fn is_proxy_label(key: &str) -> bool {
    PROXY_LABELS.iter().any(|prefix| key.starts_with(prefix))
}

fn is_backend(spec: &ServiceSpec) -> bool {
    spec.task_template.container_spec.iter().any(|container| {
        container.labels.keys().any(|key| is_proxy_label(key))
            || container
                .env
                .iter()
                .any(|entry| entry.starts_with("VIRTUAL_HOST"))
    })
}

/// Returns whether the service asks for its replicas to be on different nodes.
fn spreads(spec: &ServiceSpec) -> bool {
    let task = &spec.task_template;
    let mut mounts = mounts(spec).iter();
    let is_limited = task
        .placement
        .as_ref()
        .is_some_and(|p| p.max_replicas > 0 || !p.preferences.is_empty());
    spec.mode.replicas() > Some(1)
        && (is_limited || mounts.any(|m| m.source.contains(".Task.Slot")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{model::desired::DesiredService, tests::typed};

    fn project(argument: &str) -> Desired {
        let socket = json!([{"Type": "bind", "Source": "/var/run/docker.sock"}]);
        let service = |(name, container): (&str, Value)| DesiredService {
            spec: typed(json!({"Name": name, "TaskTemplate": {"ContainerSpec": container}})),
            ..DesiredService::default()
        };
        let services = [
            ("proxy", json!({"Mounts": socket, "Args": [argument]})),
            ("web", json!({"Labels": {"traefik.enable": "true"}})),
            ("db", json!({})),
        ];
        Desired {
            services: services.map(service).into(),
            ..Desired::default()
        }
    }

    #[test]
    fn a_proxy_in_swarm_mode_is_not_linked() {
        for (argument, proxies) in [
            ("--providers.docker", 1),
            ("--providers.docker.swarmMode=false", 1),
            ("--domain=swarm.example.com", 1),
            ("--providers.docker.swarmMode=true", 0),
            ("--providers.swarm.exposedByDefault=false", 0),
        ] {
            assert_eq!(find(&project(argument)).len(), proxies, "{argument}");
        }
    }

    #[test]
    fn the_reach_selects_the_linked_services() {
        for (reach, label, others) in [
            (Reach::Stack, Some("db,web"), 0),
            (Reach::Backends, Some("web"), 1),
            (Reach::Nothing, None, 2),
        ] {
            let mut desired = project("");
            assert_eq!(link(&mut desired, "proxy", reach).len(), others);
            let labels = &desired.services[0].spec.labels;
            assert_eq!(labels.get(options::GROUP_WITH).map(String::as_str), label);
        }
    }
}
