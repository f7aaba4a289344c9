//! The cluster's feature level, which prevents storing data that nodes with an older release cannot handle.

use shoal_types::{NodeId, format::FeatureLevel, object::NodeDescription};

use super::State;
use crate::{Change, Rejection};

impl State {
    /// Returns the highest feature level that any write has required so far.
    pub fn feature_level(&self) -> FeatureLevel {
        let cluster = self.cluster();
        cluster.map_or_else(FeatureLevel::default, |c| c.extensions.feature_level)
    }

    /// Decides whether a command that needs `level` may be proposed, and returns the change to append to it, if any.
    ///
    /// Call this before proposing the command, because an older manager cannot decode such a command, even to reject it.
    pub fn admit(&self, level: FeatureLevel) -> Result<Option<Change>, Rejection> {
        if level <= self.feature_level() {
            return Ok(None);
        }
        self.nodes()
            .try_for_each(|node| check_support(node.id, &node.description, level))?;
        Ok(Some(Change::RaiseFeatureLevel(level)))
    }

    /// Returns whether a command that needs `level` would be admitted. The leader checks this before it uses a feature
    /// that no user has asked for.
    pub fn supports(&self, level: FeatureLevel) -> bool {
        self.admit(level).is_ok()
    }

    /// Returns the change that brings an upgraded cluster to [`FeatureLevel::FLOOR`]. From then on,
    /// releases that would misread its data refuse it.
    pub fn raise_to_floor(&self) -> Option<Change> {
        self.cluster()?;
        self.admit(FeatureLevel::FLOOR).ok()?
    }

    /// Returns whether a command about a project has been applied.
    pub fn stores_projects(&self) -> bool {
        self.cluster()
            .is_some_and(|own| own.extensions.stores_projects)
    }

    /// Rejects a node that does not support the cluster's feature level.
    pub fn admit_node(&self, node: NodeId, description: &NodeDescription) -> Result<(), Rejection> {
        check_support(node, description, self.feature_level())
    }
}

fn check_support(
    node: NodeId,
    description: &NodeDescription,
    required: FeatureLevel,
) -> Result<(), Rejection> {
    if description.extensions.feature_level >= required {
        return Ok(());
    }
    Err(Rejection::NodeTooOld {
        node,
        hostname: description.hostname.clone(),
        required,
    })
}
