//! Why a node cannot take part.

use std::net::SocketAddr;

use shoal_transport::dial;
use shoal_types::NodeId;

use crate::{address::AddressError, home::HomeError};

#[derive(Debug, thiserror::Error)]
pub(crate) enum MemberError {
    #[error(transparent)]
    Home(#[from] HomeError),
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("open the manager")]
    Open(#[from] shoal_manager::OpenError),
    #[error("listen on {addr} for the swarm")]
    Listen {
        addr: SocketAddr,
        #[source]
        source: std::io::Error,
    },
    #[error(transparent)]
    Credentials(#[from] shoal_transport::identity::CredentialsError),
    #[error(transparent)]
    Connect(#[from] shoal_transport::cluster::ConnectError),
    #[error(transparent)]
    Dial(#[from] dial::DialError),
    #[error(transparent)]
    Ask(#[from] shoal_transport::cluster::AskError),
    /// In the words of the managers.
    #[error("{0}")]
    Refused(String),
    #[error("the swarm has no leader that this node can reach")]
    NoLeader,
    #[error("this node is not a manager; a new cluster can be forced on a manager only")]
    NoManager,
    #[error(
        "this node runs its tasks in memory only (--null-runtime), so it cannot be a manager; it can join as a worker"
    )]
    InMemory,
    #[error("this swarm is local to its one node, there is nothing to force")]
    Local,
    #[error(transparent)]
    TakeOver(#[from] shoal_manager::TakeOverError),
    #[error(
        "manager {node} is another machine, which answers at {addr}; this one's data root is a copy of that \
         one's, so it takes no part. Leave the swarm here with --force and join it again"
    )]
    Twin { node: NodeId, addr: String },
}

impl MemberError {
    /// Whether no leader has answered, so that the same request may succeed later.
    pub(crate) fn is_unanswered(&self) -> bool {
        matches!(self, Self::NoLeader | Self::Dial(_) | Self::Ask(_))
    }
}

pub(super) fn is_disk_full(error: &(dyn std::error::Error + 'static)) -> bool {
    std::iter::successors(Some(error), |error| error.source())
        .filter_map(|error| error.downcast_ref::<std::io::Error>())
        .any(|error| error.kind() == std::io::ErrorKind::StorageFull)
}
