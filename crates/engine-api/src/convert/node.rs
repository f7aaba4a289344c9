//! Converts nodes to and from Docker's JSON.

use shoal_api_types::convert::{
    Result, SpecError, created, generic_resources, signed, tls_info, updated, version,
};
use shoal_types::{
    object::{Node, NodeState},
    spec::{Availability, NodeSpec, Role},
};

use crate::{swarm::ActiveSwarm, wire};

pub(crate) fn node_spec(spec: wire::NodeSpec) -> Result<NodeSpec> {
    Ok(NodeSpec {
        name: spec.name,
        labels: spec.labels,
        role: match wire::NodeRole::from(&*spec.role.as_str().to_ascii_lowercase()) {
            wire::NodeRole::Worker => Role::Worker,
            wire::NodeRole::Manager => Role::Manager,
            other => {
                let other = other.as_str();
                let message = format!("invalid Role: {other:?}: use worker or manager");
                return Err(SpecError::invalid("Role", message));
            }
        },
        availability: availability(spec.availability.as_str())?,
    })
}

pub(crate) fn availability(text: &str) -> Result<Availability> {
    match text.to_ascii_lowercase().as_str() {
        "active" => Ok(Availability::Active),
        "pause" => Ok(Availability::Pause),
        "drain" => Ok(Availability::Drain),
        other => {
            let message = format!("invalid Availability: {other:?}: use active, pause or drain");
            Err(SpecError::invalid("Availability", message))
        }
    }
}

/// Returns the node's root certificates in PEM, starting with the one that signed its certificate.
fn trusted_roots(node: &Node, swarm: &ActiveSwarm) -> String {
    if swarm.rotating_roots.is_empty() {
        return swarm.trust_root.clone();
    }
    let fingerprints = node.description.extensions.trusted_roots.iter();
    let roots = fingerprints.filter_map(|fingerprint| swarm.rotating_roots.get(fingerprint));
    roots.map(String::as_str).collect()
}

pub(crate) fn node(node: &Node, swarm: &ActiveSwarm) -> wire::Node {
    // Without a recent probe of a manager, its node's state decides.
    let is_reachable = swarm.leader == Some(node.id)
        || swarm
            .reachability
            .get(&node.id)
            .copied()
            .unwrap_or(node.status.state != NodeState::Down);
    let description = &node.description;
    wire::Node {
        id: node.id.to_string(),
        version: version(&node.meta),
        created_at: created(&node.meta),
        updated_at: updated(&node.meta),
        spec: wire::NodeSpec {
            name: node.spec.name.clone(),
            labels: node.spec.labels.clone(),
            role: node.spec.role.as_str().into(),
            availability: node.spec.availability.as_str().into(),
        },
        description: wire::NodeDescription {
            hostname: description.hostname.clone(),
            platform: wire::Platform {
                architecture: description.platform.architecture.clone(),
                os: description.platform.os.clone(),
            },
            resources: wire::Resources {
                nano_cpus: signed(description.resources.nano_cpus),
                memory_bytes: signed(description.resources.memory_bytes),
                generic_resources: generic_resources(&description.resources.generic),
            },
            engine: wire::EngineDescription {
                engine_version: description.engine_version.clone(),
                labels: description.engine_labels.clone(),
                plugins: description
                    .plugins
                    .iter()
                    .map(|(kind, name)| wire::PluginDescription {
                        kind: kind.clone(),
                        name: name.clone(),
                    })
                    .collect(),
            },
            tls_info: tls_info(&trusted_roots(node, swarm)),
        },
        status: wire::NodeStatus {
            state: node.status.state.as_str().into(),
            message: node.status.message.clone(),
            addr: node.status.addr.clone(),
            lan_addr: node.lan_addr().map(|ip| ip.to_string()).unwrap_or_default(),
        },
        manager_status: node.manager.as_ref().map(|manager| wire::ManagerStatus {
            leader: swarm.leader == Some(node.id),
            reachability: if is_reachable {
                wire::Reachability::Reachable
            } else {
                wire::Reachability::Unreachable
            },
            addr: manager.addr.clone(),
        }),
    }
}
