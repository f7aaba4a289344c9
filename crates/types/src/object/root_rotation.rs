//! The replacement of the cluster's root certificate.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The current phase of a root rotation. A phase ends when every node has stored its certificates, and adjacent phases
/// accept each other's certificates. Certificates and keys are in DER.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootRotation {
    /// The old root still signs. Nodes start to trust the new one.
    Distributing { next: Vec<u8>, key: Vec<u8> },
    /// The new root signs. Nodes still trust the old one.
    Renewing { previous: Vec<u8> },
    /// Nodes stop trusting the old root.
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

/// Shows only the phase, because the first one holds a private key.
impl fmt::Debug for RootRotation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Distributing { .. } => "Distributing",
            Self::Renewing { .. } => "Renewing",
            Self::Retiring { .. } => "Retiring",
        })
    }
}
