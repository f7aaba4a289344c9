//! The type parameters for openraft. None of them is exported from this crate.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use shoal_state::{Applied, Command, Rejection};
use shoal_transport::codec::{self, DecodeError, EncodeError};
use shoal_types::format::FeatureLevel;

openraft::declare_raft_types!(
    /// Requests are commands, responses are outcomes, and members have a numeric ID and an address.
    pub(crate) TypeConfig:
        D = Proposal,
        R = Outcome,
        NodeId = u64,
        Node = openraft::impls::BasicNode,
);

pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// A command together with its encoded bytes, so that only the proposer has to encode it.
#[derive(Clone, derive_more::Display)]
// Prints only the size, because commands contain secrets and openraft logs its requests.
#[derive(derive_more::Debug)]
#[display("{} changes in {} bytes", command.changes.len(), encoded.len())]
#[debug("{self}")]
pub(crate) struct Proposal {
    command: Arc<Command>,
    encoded: Arc<[u8]>,
}

impl Proposal {
    pub(crate) fn new(command: Command) -> Result<Self, EncodeError> {
        Ok(Self::with_level(command)?.0)
    }

    /// Also returns the feature level that the command needs.
    pub(crate) fn with_level(command: Command) -> Result<(Self, FeatureLevel), EncodeError> {
        let mut encoded = Vec::with_capacity(512);
        let level = codec::encode_into(&command, &mut encoded)?;
        let (command, encoded) = (Arc::new(command), encoded.into());
        Ok((Self { command, encoded }, level))
    }

    fn from_encoded(encoded: &[u8]) -> Result<Self, DecodeError> {
        Ok(Self {
            command: Arc::new(codec::decode(encoded)?),
            encoded: encoded.into(),
        })
    }

    pub(crate) fn command(&self) -> &Command {
        &self.command
    }

    pub(crate) fn encoded_len(&self) -> usize {
        self.encoded.len()
    }
}

impl PartialEq for Proposal {
    fn eq(&self, other: &Self) -> bool {
        self.encoded == other.encoded
    }
}

impl Serialize for Proposal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.encoded)
    }
}

impl<'de> Deserialize<'de> for Proposal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct FromBytes;
        impl de::Visitor<'_> for FromBytes {
            type Value = Proposal;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an encoded command")
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Proposal, E> {
                Proposal::from_encoded(bytes).map_err(|error| {
                    // The codec names the cause in its source, which serde's errors cannot carry.
                    let cause = std::error::Error::source(&error).map(ToString::to_string);
                    E::custom(format_args!("{error}: {}", cause.unwrap_or_default()))
                })
            }
        }
        deserializer.deserialize_byte_buf(FromBytes)
    }
}

/// The result of applying a committed entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outcome(pub(crate) Result<Applied, Rejection>);
