//! The version and timestamps of a stored object.

use serde::{Deserialize, Serialize};

use crate::{Timestamp, Version};

/// The version and timestamps of a stored object, set by the store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// The index of the commit that last wrote the object. For a node or a service, only changes to the spec update it, so that
    /// a status change does not make a user's update fail.
    pub version: Version,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
}
