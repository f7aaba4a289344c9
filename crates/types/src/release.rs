//! The oldest release that this one works with.
//!
//! Three checks enforce it: when a node joins, when a node opens a session, and on every request of
//! Shoal's client. Stored data of older releases still opens.

use crate::{format::FeatureLevel, object::NodeDescription};

/// The oldest release whose nodes and clients are accepted.
pub const FLOOR: Release = Release { major: 0, minor: 7 };

/// A release without its patch number, which never affects compatibility.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{major}.{minor}.0")]
pub struct Release {
    major: u32,
    minor: u32,
}

impl Release {
    /// Parses the start of `0.7.0-dev`, or of `0-7-0` as in the API's header `Server`.
    pub fn parse(version: &str) -> Option<Self> {
        let mut numbers = version.split(['.', '-']).map(|part| part.parse().ok());
        Some(Self {
            major: numbers.next()??,
            minor: numbers.next()??,
        })
    }

    /// Returns whether `version` names a release before [`FLOOR`].
    pub fn is_unsupported(version: &str) -> bool {
        Self::parse(version).is_some_and(|release| release < FLOOR)
    }
}

/// A peer runs a release before [`FLOOR`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error(
        "node {hostname} runs a release before {FLOOR}, which this cluster does not accept: \
         install Shoal {} on it",
        env!("CARGO_PKG_VERSION")
    )]
    Node { hostname: String },
    #[error(
        "this client is older than release {FLOOR}, which the daemon requires: install Shoal {}",
        env!("CARGO_PKG_VERSION")
    )]
    Client,
    #[error(
        "the daemon runs a release before {FLOOR}, which this client requires: upgrade all nodes \
         to {FLOOR} with the client of that release, and then with this one"
    )]
    Daemon,
}

impl NodeDescription {
    /// Fails if the node's release is before [`FLOOR`]. Use the description that the node has just
    /// sent, because the stored one may precede its upgrade.
    pub fn check_release(&self) -> Result<(), Unsupported> {
        if self.extensions.feature_level >= FeatureLevel::FLOOR {
            return Ok(());
        }
        let hostname = self.hostname.clone();
        Err(Unsupported::Node { hostname })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_versions_before_the_floor_are_unsupported() {
        for version in ["0.1.0", "0.6.0-dev", "0-6-0 (linux)"] {
            assert!(Release::is_unsupported(version), "{version}");
        }
        for version in ["0.7.0-dev", "0-7-0", "0.10.1", "1.0.0", "", "next"] {
            assert!(!Release::is_unsupported(version), "{version}");
        }
    }
}
