//! Validates specs against the cluster's state and limits (SwarmKit `manager/controlapi`).
//!
//! The conversion from the API's JSON has already checked the syntax and the range of each field.

use std::{collections::BTreeSet, net::IpAddr};

use shoal_raft_store::State;
use shoal_transport::codec;
use shoal_types::{
    ServiceId,
    object::{Kind, Node},
    spec::{
        ContainerOptions, ContainerSpec, FileReference, NetworkSpec, PublishMode, ServiceMode,
        ServiceSpec, check_name_in, stack_of,
    },
    template::{MAX_INSERTED_BYTES, label_bytes},
};

use super::{autoscale, error::ControlError, routes};
use crate::{allocate::publishes_ingress, schedule::Constraint};

/// The kernel's `HOST_NAME_MAX`.
const MAX_HOSTNAME: usize = 64;
/// The limit of tasks per service: far more than a cluster can run, but few enough to iterate over.
const MAX_TASKS: u64 = 1_000_000;
/// The limit of an encoded spec, which is stored again with every task.
const MAX_SPEC_BYTES: usize = 1 << 20;

type Checked = Result<(), ControlError>;

/// Validates the spec of service `id`, or of a new service.
pub(crate) fn service(state: &State, id: Option<ServiceId>, spec: &ServiceSpec) -> Checked {
    object_name(stack_of(&spec.labels), &spec.name)?;
    if let Some(stack) = stack_of(&spec.labels) {
        crate::projects::stacks::check_free(state, stack)?;
    }
    size(spec)?;
    crate::projects::migrate::check_labels(state, id, spec)?;
    mode(spec.mode)?;
    constraints(state, id, spec)?;
    container(&spec.task.container)?;
    log_plugin(state, id, spec)?;
    crate::projects::stacks::sealing::check_service(state, spec)?;
    crate::projects::stacks::check_separation(state, spec)?;
    crate::projects::deployments::data::check_aliases(state, spec)?;
    dormant_options(state, id, spec)?;
    networks(state, spec)?;
    ingress(state, id, spec)?;
    files(state, spec)?;
    crate::variables::validate(state, id, spec)?;
    port_conflicts(state, id, spec)?;
    autoscale::validate(state, spec)?;
    super::protect::validate(state, id, spec)?;
    routes::validate(state, id, spec)
}

/// Any unknown name could be a plugin, so a misspelled driver would otherwise leave the tasks pending.
fn log_plugin(state: &State, id: Option<ServiceId>, spec: &ServiceSpec) -> Checked {
    let stored = id.and_then(|id| state.service(&id)?.spec.task.log_driver.as_ref());
    let is_new =
        |driver: &&shoal_types::spec::LogDriver| stored.is_none_or(|own| own.name != driver.name);
    let Some(driver) = spec.task.log_driver.as_ref().filter(is_new) else {
        return Ok(());
    };

    let plugins = state.nodes().flat_map(|node| &node.description.plugins);
    let names = plugins.filter(|(kind, _)| kind == "Log");
    driver
        .check_plugin(names.map(|(_, name)| name.as_str()))
        .map_err(|error| {
            let message = format!(
                "{error} on any node. If it is a plugin, run \"shoal plugin install\" on the nodes"
            );
            ControlError::invalid("TaskTemplate.LogDriver.Name", message)
        })
}

/// Constraints that the service already has are accepted, so that a service from an older release can still be updated.
fn constraints(state: &State, id: Option<ServiceId>, spec: &ServiceSpec) -> Checked {
    let stored = id.and_then(|id| state.service(&id));
    let had = stored.map_or(&[][..], |service| &service.spec.task.placement.constraints);
    let all = spec.task.placement.constraints.iter();
    all.filter(|text| !had.contains(text))
        .try_for_each(|text| Constraint::check(text))
        .map_err(|error| {
            ControlError::invalid("TaskTemplate.Placement.Constraints", error.to_string())
        })
}

/// An older release stored any label without a check, even from a deploy token. An update, which
/// sends all labels back, must not turn such a label into a privilege.
fn dormant_options(state: &State, id: Option<ServiceId>, spec: &ServiceSpec) -> Checked {
    let has_none = |spec: &ServiceSpec| spec.task.extensions.options == ContainerOptions::default();
    let stored = id
        .and_then(|id| state.service(&id))
        .map(|service| &service.spec);
    let Some(stored) = stored.filter(|stored| has_none(stored) && !has_none(spec)) else {
        return Ok(());
    };

    let mut kept = stored
        .labels
        .iter()
        .filter(|(label, text)| spec.labels.get(*label) == Some(text));
    let Some((label, _)) = kept.find(|(label, _)| ContainerOptions::is_label(label)) else {
        return Ok(());
    };
    let message =
        format!("the label {label} has had no effect so far: remove it first with --label-rm");
    Err(ControlError::invalid("Labels", message))
}

fn size(spec: &ServiceSpec) -> Checked {
    let encoded = codec::encode(spec).map_err(|e| ControlError::invalid("", e.to_string()))?;
    let bytes = encoded.len();
    if bytes <= MAX_SPEC_BYTES {
        return expanded_size(spec, &encoded);
    }
    Err(ControlError::invalid(
        "",
        format!(
            "the service spec takes {bytes} bytes, at most {MAX_SPEC_BYTES} are allowed: put large \
             values into configs"
        ),
    ))
}

/// Limits the text that all templates of a spec insert together. Searching the encoded spec covers
/// every field that can hold a template.
fn expanded_size(spec: &ServiceSpec, encoded: &[u8]) -> Checked {
    let bytes = label_bytes(&String::from_utf8_lossy(encoded), &spec.labels);
    if bytes <= MAX_INSERTED_BYTES {
        return Ok(());
    }

    let message = format!(
        "the placeholders insert {bytes} bytes of labels, which exceeds the limit of \
         {MAX_INSERTED_BYTES} bytes: put large values into configs"
    );
    Err(ControlError::invalid("Labels", message))
}

fn mode(mode: ServiceMode) -> Checked {
    let (field, count) = match mode {
        ServiceMode::Replicated { replicas } => ("Mode.Replicated.Replicas", replicas),
        ServiceMode::ReplicatedJob {
            total_completions, ..
        } => ("Mode.ReplicatedJob.TotalCompletions", total_completions),
        ServiceMode::Global | ServiceMode::GlobalJob => return Ok(()),
    };
    if count <= MAX_TASKS {
        return Ok(());
    }
    let message = format!("a service cannot have {count} tasks: at most {MAX_TASKS} are allowed");
    Err(ControlError::invalid(field, message))
}

fn container(spec: &ContainerSpec) -> Checked {
    const FIELD: &str = "TaskTemplate.ContainerSpec";
    let invalid = |field: &str, message: String| {
        Err(ControlError::invalid(format!("{FIELD}.{field}"), message))
    };
    // The reference grammar would take the first component of `UPPER/case` for a registry.
    let registry = spec.image.split_once('/').map_or("", |(first, _)| first);
    if registry.contains(char::is_uppercase) && !registry.contains(['.', ':']) {
        let message = format!(
            "ContainerSpec: {:?} is not a valid repository/tag",
            spec.image
        );
        return invalid("Image", message);
    }
    // The length of a template's result is known only once the task exists.
    if spec.hostname.len() > MAX_HOSTNAME && !spec.hostname.contains("{{") {
        let message = format!(
            "the hostname has {} characters: at most {MAX_HOSTNAME} are allowed",
            spec.hostname.len()
        );
        return invalid("Hostname", message);
    }
    if let Some(health) = &spec.health
        && let [kind] = health.test.as_slice()
        && kind != "NONE"
    {
        let message = format!("the health check {kind:?} has no command");
        return invalid("Healthcheck.Test", message);
    }
    Ok(())
}

fn networks(state: &State, spec: &ServiceSpec) -> Checked {
    const FIELD: &str = "TaskTemplate.Networks";
    let has_more = !spec.task.networks.is_empty() || publishes_ingress(&spec.endpoint.ports);
    if spec.task.host_network && has_more {
        // Starts with Docker's message, which Docker reports on the task.
        let message = "container cannot be disconnected from host network or connected to host network: a service in \
                       the host network cannot join other networks, and can publish ports only with mode=host";
        return Err(ControlError::invalid(FIELD, message));
    }
    let mut seen = BTreeSet::new();
    for attachment in &spec.task.networks {
        let network = state
            .network(&attachment.network)
            .ok_or_else(|| ControlError::not_found(Kind::Network, attachment.network))?;
        if network.spec.ingress {
            let message = format!(
                "Service cannot be explicitly attached to the ingress network {:?}",
                network.spec.name
            );
            return Err(ControlError::invalid(FIELD, message));
        }
        let mut ports = spec.endpoint.ports.iter();
        if seen.is_empty()
            && network.spec.extensions.lan.is_some()
            && (!spec.extensions.routes.is_empty() || ports.any(|p| p.mode == PublishMode::Host))
        {
            let message = format!(
                "routes and ports in host mode use the service's first network, and the host cannot reach the {} network {:?}: list an overlay network first",
                network.spec.driver, network.spec.name
            );
            return Err(ControlError::invalid(FIELD, message));
        }
        if !seen.insert(network.id) {
            let message = format!("network {:?} is listed more than once", network.spec.name);
            return Err(ControlError::invalid(FIELD, message));
        }
    }
    Ok(())
}

/// A service that an older release accepted without an ingress network can still be updated.
fn ingress(state: &State, id: Option<ServiceId>, spec: &ServiceSpec) -> Checked {
    let stored = id.and_then(|id| state.service(&id));
    if !publishes_ingress(&spec.endpoint.ports)
        || stored.is_some_and(|service| publishes_ingress(&service.spec.endpoint.ports))
        || state.networks().any(|network| network.spec.ingress)
    {
        return Ok(());
    }

    let message = "service needs ingress network, but no ingress network is present: create one with \
                   \"shoal network create --driver overlay --ingress ingress\", or publish with mode=host";
    Err(ControlError::invalid("EndpointSpec.Ports", message))
}

fn files(state: &State, spec: &ServiceSpec) -> Checked {
    let container = &spec.task.container;
    state.check_references(spec)?;
    owners("secret", "Secrets", &container.secrets)?;
    owners("config", "Configs", &container.configs)
}

fn owners<Id>(word: &str, field: &str, files: &[FileReference<Id>]) -> Checked {
    for file in files {
        let field = format!("TaskTemplate.ContainerSpec.{field}");
        for (owner, id) in [("UID", &file.uid), ("GID", &file.gid)] {
            if !id.is_empty() && id.parse::<u32>().is_err() {
                let message = format!("{word} '{}': {owner} {id:?} is not a number", file.name);
                return Err(ControlError::invalid(field, message));
            }
        }
    }
    Ok(())
}

/// No other service may publish an ingress port. Two services may publish the same port in host mode, because the
/// scheduler keeps them apart.
fn port_conflicts(state: &State, id: Option<ServiceId>, spec: &ServiceSpec) -> Checked {
    let wanted = spec.endpoint.ports.iter().filter(|p| p.published != 0);
    for port in wanted {
        let (protocol, published) = (port.protocol, port.published);
        let others = |other: &ServiceId| Some(*other) != id;
        let ingress = state.port_owner(protocol, published).filter(others);
        let host = state.host_port_users(protocol, published).find(others);
        let (other, how) = match (ingress, host, port.mode) {
            (Some(other), _, _) => (other, "an ingress port"),
            (None, Some(other), PublishMode::Ingress) => (other, "a host-published port"),
            _free => continue,
        };
        let name = state.service(&other).map_or("", |other| &other.spec.name);
        let message =
            format!("port '{published}' is already in use by service '{name}' ({other}) as {how}");
        return Err(ControlError::invalid("EndpointSpec.Ports", message));
    }
    Ok(())
}

fn object_name(stack: Option<&str>, name: &str) -> Checked {
    check_name_in(stack, name).map_err(|error| ControlError::invalid("Name", error.to_string()))
}

pub(super) fn network(state: &State, spec: &NetworkSpec) -> Checked {
    object_name(stack_of(&spec.labels), &spec.name)?;
    crate::projects::stacks::sealing::check_network(state, spec)?;

    let is_lan = spec.extensions.lan.is_some();
    if !is_lan && !matches!(spec.driver.as_str(), "" | "overlay" | "bridge") {
        return Err(ControlError::invalid(
            "Driver",
            format!("unknown network driver {:?}: use overlay", spec.driver),
        ));
    }
    let ipam = |field: &str, message: String| {
        Err(ControlError::invalid(
            format!("IPAM.Config.{field}"),
            message,
        ))
    };
    if let Some(subnet) = spec.ipam.subnet {
        if subnet.prefix() > 29 {
            let message = format!("subnet {subnet} is too small: use a /29 or larger");
            return ipam("Subnet", message);
        }
        let is_inside = |addr: Option<IpAddr>| match addr {
            Some(IpAddr::V4(addr)) => subnet.contains(addr),
            _ => false,
        };
        let addresses = |node: &Node| [node.status.addr.parse().ok(), node.description.data_addr];
        // The subnet of a LAN normally contains the nodes.
        let mut nodes = state.nodes().filter(|_| !is_lan);
        if let Some(node) = nodes.find(|node| addresses(node).into_iter().any(is_inside)) {
            let message = format!(
                "subnet {subnet} contains the address of node {} ({}), so containers could not reach that node: choose another subnet",
                node.description.hostname, node.status.addr
            );
            return ipam("Subnet", message);
        }
        if let Some(gateway) = spec.ipam.gateway
            && !subnet.contains(gateway)
        {
            let message = format!("gateway {gateway} is not in subnet {subnet}");
            return ipam("Gateway", message);
        }
        if let Some(range) = spec.ipam.range
            && !(subnet.contains(range.addr()) && range.prefix() >= subnet.prefix())
        {
            let message = format!("range {range} is not in subnet {subnet}");
            return ipam("IPRange", message);
        }
    } else if spec.ipam.gateway.is_some() || spec.ipam.range.is_some() {
        let message = "a gateway or an IP range needs a subnet".to_owned();
        return ipam("Subnet", message);
    }
    if spec.ingress {
        if spec.attachable {
            return Err(ControlError::invalid(
                "Attachable",
                "ingress network cannot be attachable",
            ));
        }
        if let Some(existing) = state.networks().find(|network| network.spec.ingress) {
            return Err(ControlError::precondition(format!(
                "ingress network ({}) is already present",
                existing.id
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_raft_store::{Change, Command};
    use shoal_types::{
        Timestamp, Version,
        spec::{NetworkAttachmentSpec, PortConfig, Protocol, ServiceMode},
    };

    use super::*;
    use crate::testing;

    fn state() -> State {
        let mut state = State::default();
        let mut changes = testing::cluster_changes();
        let mut spec = spec();
        spec.name = "web".to_owned();
        spec.endpoint.ports = vec![port(8080, PublishMode::Ingress)];
        changes.push(Change::CreateService {
            id: testing::service_id(1),
            spec: Box::new(spec),
        });
        let at = Timestamp::EPOCH;
        state.apply(Version(1), &Command { at, changes }).unwrap();
        state
    }

    fn spec() -> ServiceSpec {
        testing::service_spec("api", ServiceMode::Replicated { replicas: 1 })
    }

    fn port(published: u16, mode: PublishMode) -> PortConfig {
        PortConfig {
            name: String::new(),
            protocol: Protocol::Tcp,
            target: 80,
            published,
            mode,
        }
    }

    fn error(edit: impl FnOnce(&mut ServiceSpec)) -> String {
        let mut spec = spec();
        edit(&mut spec);
        service(&state(), None, &spec).unwrap_err().to_string()
    }

    #[test]
    fn an_ingress_port_needs_the_ingress_network() {
        let mut spec = spec();
        spec.endpoint.ports = vec![port(81, PublishMode::Ingress)];
        service(&state(), None, &spec).unwrap();

        let error = service(&State::default(), None, &spec).unwrap_err();
        assert!(error.to_string().contains("no ingress network is present"));
    }

    #[test]
    fn a_good_spec_passes() {
        service(&state(), None, &spec()).unwrap();
    }

    #[test]
    fn each_fault_is_told_in_swarms_words() {
        assert_eq!(
            error(|s| s.name = "a.b".to_owned()),
            shoal_types::spec::NameError::Characters.to_string()
        );
        assert_eq!(
            error(|s| s.name = "a".repeat(64)),
            "name must be 63 characters or fewer"
        );
        assert_eq!(
            error(|s| s.mode = ServiceMode::Replicated { replicas: 1 << 63 }),
            "a service cannot have 9223372036854775808 tasks: at most 1000000 are allowed"
        );
        let large = error(|s| s.task.container.command = vec!["x".repeat(2 << 20)]);
        assert!(
            large.contains("at most 1048576 are allowed: put large values into configs"),
            "{large}"
        );
        assert_eq!(
            error(|s| s.task.container.image = "Not/An Image".to_owned()),
            "ContainerSpec: \"Not/An Image\" is not a valid repository/tag"
        );
        assert_eq!(
            error(|s| s.task.placement.constraints = vec!["node.role=manager".to_owned()]),
            "constraint expected one operator from ==, !="
        );
        assert_eq!(
            error(|s| s.endpoint.ports = vec![port(8080, PublishMode::Ingress)]),
            format!(
                "port '8080' is already in use by service 'web' ({}) as an ingress port",
                testing::service_id(1)
            )
        );
        assert_eq!(
            error(|s| {
                let network = testing::network_id(1);
                let aliases = Vec::new();
                s.task.networks = vec![NetworkAttachmentSpec { network, aliases }];
            }),
            "Service cannot be explicitly attached to the ingress network \"ingress\""
        );
        let in_host_and = |change: fn(&mut ServiceSpec)| {
            let said = error(|s| {
                s.task.host_network = true;
                change(s);
            });
            assert!(
                said.starts_with("container cannot be disconnected from host network"),
                "{said}"
            );
        };
        in_host_and(|s| s.endpoint.ports = vec![port(80, PublishMode::Ingress)]);
        in_host_and(|s| {
            let (network, aliases) = (testing::network_id(3), Vec::new());
            s.task.networks = vec![NetworkAttachmentSpec { network, aliases }];
        });
    }

    #[test]
    fn an_update_does_not_activate_a_label_that_an_older_release_stored() {
        let mut dormant = spec();
        dormant
            .labels
            .insert("shoal.container.privileged".to_owned(), "true".to_owned());
        let mut active = dormant.clone();
        active
            .task
            .extensions
            .options
            .set("privileged", "true")
            .unwrap();

        for (stored, new, is_accepted) in [
            (dormant.clone(), &active, false),
            (dormant, &spec(), true),
            (spec(), &active, true),
            (active.clone(), &active, true),
        ] {
            let (mut state, id, at) = (state(), testing::service_id(2), Timestamp::EPOCH);
            let changes = vec![Change::CreateService {
                id,
                spec: Box::new(stored),
            }];
            state.apply(Version(2), &Command { at, changes }).unwrap();
            assert_eq!(service(&state, Some(id), new).is_ok(), is_accepted);
        }
    }

    #[test]
    fn the_templates_of_a_spec_share_one_size_limit() {
        for (variables, is_accepted) in [(64, true), (65, false)] {
            let mut spec = spec();
            spec.labels.insert("a".to_owned(), "x".repeat(256 << 10));
            spec.labels.insert("b".to_owned(), "x".repeat(512 << 10));
            spec.task.container.env = vec!["A={{.Service.Labels.a}}".to_owned(); variables];

            assert_eq!(size(&spec).is_ok(), is_accepted);
        }
    }
}
