//! The node that takes the place of a retiring one.

use std::collections::{BTreeMap, BTreeSet};

use shoal_raft_store::{Change, State};
use shoal_types::{
    NodeId,
    format::FeatureLevel,
    object::{Node, NodeDescription, NodeState, NodeStatus},
    spec::{Availability, Constraint, NodeSpec},
};

use crate::{
    ControlError, draft::Draft, recovery::successor_labels, schedule::takes_new_tasks,
    volumes::nodes::node_name,
};

#[derive(Debug, Clone, Copy)]
pub enum Successor<'a> {
    Node(NodeId),
    /// A server with this name that has yet to join. The plan assumes that it equals the old one.
    Planned(&'a str),
}

impl Successor<'_> {
    /// Returns the successor's ID in `draft`, where a planned one is created.
    pub(super) fn resolve(self, draft: &mut Draft, old: &Node) -> Result<NodeId, ControlError> {
        let id = match self {
            Self::Node(id) => id,
            Self::Planned(name) => {
                let node = imagined(old, name);
                let id = node.id;
                draft.push(Change::CreateNode(Box::new(node)))?;
                return Ok(id);
            }
        };

        let (state, node) = (&draft.state, draft.state.existing_node(id)?);
        let name = node_name(state, id);
        if id == old.id {
            return Err(ControlError::precondition(format!(
                "{name} cannot replace itself: name another server"
            )));
        }
        // After an election, every node is briefly unknown.
        if !matches!(node.status.state, NodeState::Ready | NodeState::Down) {
            return Err(crate::Unavailable::Reconnecting.into());
        }
        if !takes_new_tasks(node) {
            return Err(ControlError::precondition(format!(
                "{name} cannot take over, because it is not ready and active. See: shoal node ls"
            )));
        }
        Ok(id)
    }
}

fn imagined(old: &Node, name: &str) -> Node {
    let mut description = NodeDescription {
        hostname: name.to_owned(),
        containers: Vec::new(),
        extensions: Default::default(),
        ..old.description.clone()
    };
    let (own, like) = (&mut description.extensions, &old.description.extensions);
    own.feature_level = FeatureLevel::CURRENT;
    own.cluster_epoch = like.cluster_epoch;
    own.tunnel_key.clone_from(&like.tunnel_key);
    own.cdi_devices.clone_from(&like.cdi_devices);

    Node {
        id: NodeId::from_random([0; 17]),
        spec: NodeSpec {
            name: String::new(),
            labels: BTreeMap::new(),
            availability: Availability::Active,
            ..old.spec.clone()
        },
        description,
        status: NodeStatus {
            state: NodeState::Ready,
            message: String::new(),
            ..old.status.clone()
        },
        containers: Vec::new(),
        extensions: Default::default(),
        ..old.clone()
    }
}

/// Returns the labels of `new` as the successor of `old`. It still stands for the nodes that it has replaced before.
pub(super) fn labels(state: &State, new: &Node, old: &Node) -> BTreeMap<String, String> {
    let mut old = old.clone();
    old.spec.labels.remove(NodeSpec::REBOOTING_LABEL);
    let mut labels = successor_labels(state, new, &[&old]);
    for (key, earlier) in &new.spec.labels {
        if let Some(values) = labels
            .get_mut(key)
            .filter(|_| key.starts_with(Constraint::REPLACES))
        {
            let all: BTreeSet<_> = earlier.split(',').chain(values.split(',')).collect();
            *values = Vec::from_iter(all).join(",");
        }
    }
    labels
}
