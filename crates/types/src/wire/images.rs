//! The first messages of a connection with [`Purpose::Image`](super::Purpose::Image).

use serde::{Deserialize, Serialize};

use super::assignments::ManagerPeer;
use crate::NodeId;

/// A node's request for an image. `image` is a reference with a digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageRequest {
    /// Asks which nodes can serve the image.
    Sources { image: String },
    /// Asks for a connection to the image store of `from`.
    Read { image: String, from: NodeId },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageAnswer {
    /// The nodes to try, in order.
    Sources(Vec<ImageSource>),
    /// The rest of the connection belongs to the two image stores.
    Connected,
    Refused {
        reason: String,
    },
}

/// A node that can serve an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageSource {
    pub node: NodeId,
    pub hostname: String,
    /// The manager to connect to: the node itself, or the leader, which relays for a worker.
    pub via: ManagerPeer,
}
