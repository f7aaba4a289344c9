//! Whether a network belongs to this node or to the swarm.

use serde::{Deserialize, Serialize};

/// The owner of a network, which also allocates its addresses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    #[default]
    Local,
    Swarm,
}

impl Scope {
    /// Infers a network's scope from the form of its ID. This is needed where the scope was not stored: in the names of kernel
    /// objects, and in records written by release 0.2.0.
    ///
    /// The ID of a local network is 32 random bytes in hexadecimal.
    pub(crate) fn infer(id: &str) -> Self {
        if id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            Self::Local
        } else {
            Self::Swarm
        }
    }
}
