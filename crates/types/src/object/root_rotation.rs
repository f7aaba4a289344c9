//! The replacement of the cluster's root certificate.

use serde::{Deserialize, Serialize};

/// The current phase of a root rotation. A phase ends when every node has stored its certificates, and adjacent phases
/// accept each other's certificates. Certificates and keys are in DER.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
// Shows only the phase, because the first one holds a private key.
pub enum RootRotation {
    /// The old root still signs. Nodes start to trust the new one.
    #[debug("Distributing")]
    Distributing { next: Vec<u8>, key: Vec<u8> },
    /// The new root signs. Nodes still trust the old one.
    #[debug("Renewing")]
    Renewing { previous: Vec<u8> },
    /// Nodes stop trusting the old root.
    #[debug("Retiring")]
    Retiring { previous: Vec<u8> },
}

impl RootRotation {
    /// Returns the root certificate that does not sign in this phase.
    pub fn other_root(&self) -> &[u8] {
        match self {
            Self::Distributing { next, .. } => next,
            Self::Renewing { previous } | Self::Retiring { previous } => previous,
        }
    }
}
