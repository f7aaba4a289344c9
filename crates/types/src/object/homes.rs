//! The record of where the service groups and host paths of one stack are.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use serde::{Deserialize, Serialize};

use crate::{NodeId, ServiceId};

/// The body of [`Homes`](super::Homes).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomesState {
    /// The stack's services that belong to a group.
    pub members: BTreeMap<ServiceId, Membership>,
    /// The nodes on which the stack has written to each host path. An entry outlives its
    /// services, as the files do. A relative path is the name of a volume that cannot move.
    pub paths: BTreeMap<PathBuf, BTreeSet<NodeId>>,
}

/// The state of a service's group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// Tasks on other nodes are replaced. `None` while the group has no single home.
    pub home: Option<NodeId>,
    /// The group's volumes are moving, so its tasks may stay on a drained node.
    pub is_moving: bool,
}
