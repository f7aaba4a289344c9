//! The public keys that identify nodes in encrypted networks.

use std::str::FromStr;

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// The start of the reason why a swarm that encrypts its traffic refuses a node.
pub const NO_WIREGUARD: &str =
    "the swarm encrypts all traffic between nodes, but this node's kernel has no WireGuard";

/// The public half of a node's `WireGuard` key. It is displayed in hexadecimal.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    Display,
    derive_more::Debug,
)]
#[display("{}", hex::encode(_0))]
#[debug("{self}")]
pub struct TunnelKey(pub [u8; 32]);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid tunnel key: expected 64 hexadecimal digits")]
pub struct ParseTunnelKeyError;

impl FromStr for TunnelKey {
    type Err = ParseTunnelKeyError;

    fn from_str(text: &str) -> Result<Self, ParseTunnelKeyError> {
        let mut key = [0; 32];
        hex::decode_to_slice(text, &mut key).map_err(|_| ParseTunnelKeyError)?;
        Ok(Self(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_are_read_as_keys() {
        for text in ["", "a5", &"g".repeat(64), &"+a".repeat(32), &"é".repeat(32)] {
            assert_eq!(
                text.parse::<TunnelKey>(),
                Err(ParseTunnelKeyError),
                "{text}"
            );
        }
    }
}
