//! The errors of a swarm member.

use std::{error::Error, io, net::SocketAddr};

use shoal_membership::role::Outcome;
use shoal_transport::dial;
use shoal_types::NodeId;

use crate::{address::AddressError, directories::DirectoryError};

#[derive(Debug, thiserror::Error)]
pub(crate) enum MemberError {
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("failed to open the manager's state")]
    Open(#[from] shoal_manager::OpenError),
    #[error("failed to listen on {addr} for swarm traffic")]
    Listen {
        addr: SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Credentials(#[from] shoal_transport::identity::CredentialsError),
    #[error(transparent)]
    Authority(#[from] shoal_transport::ca::AuthorityError),
    #[error(transparent)]
    Connect(#[from] shoal_transport::cluster::ConnectError),
    #[error(transparent)]
    Dial(#[from] dial::DialError),
    #[error(transparent)]
    Ask(#[from] shoal_transport::cluster::AskError),
    /// The leader refused the request for this reason.
    #[error("{0}")]
    Refused(String),
    #[error("this node cannot reach a swarm leader")]
    NoLeader,
    #[error("this node is not a manager; only a manager can force a new cluster")]
    NoManager,
    #[error(
        "this node runs its tasks in memory only (--null-runtime), so it cannot be a manager; it can join as a worker"
    )]
    InMemory,
    #[error("--force-new-cluster cannot be used on a swarm that was created with --local")]
    Local,
    #[error(transparent)]
    TakeOver(#[from] shoal_manager::TakeOverError),
    #[error(
        "manager {node} is already running on another machine at {addr}, and this node's data root is a copy of that \
         machine's. Run \"shoal swarm leave --force\" on this node, then join the swarm again"
    )]
    Duplicate { node: NodeId, addr: String },
}

impl MemberError {
    /// Classifies the error for [`shoal_membership::role::decide`].
    pub(super) fn outcome(&self) -> Outcome {
        match self {
            Self::Refused(_) => Outcome::Refused,
            Self::Ask(_) => Outcome::ResponseLost,
            Self::NoLeader | Self::Dial(_) => Outcome::NoLeader,
            _ => Outcome::Failed,
        }
    }

    /// Whether the API must stay available so that the operator can fix the error, for example by setting another address,
    /// leaving the swarm or freeing disk space.
    pub(super) fn needs_api(&self) -> bool {
        let is_disk_full = std::iter::successors(self.source(), |&error| error.source())
            .filter_map(|error| error.downcast_ref::<io::Error>())
            .any(|error| error.kind() == io::ErrorKind::StorageFull);
        is_disk_full || matches!(self, Self::Duplicate { .. } | Self::Listen { .. })
    }
}
