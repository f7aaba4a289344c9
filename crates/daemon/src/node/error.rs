//! The errors of `swarm init`, `swarm join` and `swarm leave`. The capitalised messages are copied from Docker, because clients
//! match their text.

use crate::{address::AddressError, directories::DirectoryError, member::MemberError};

const ALREADY_MEMBER: &str = "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one.";

#[derive(Debug, thiserror::Error)]
pub(crate) enum InitError {
    #[error("{ALREADY_MEMBER}")]
    AlreadyMember,
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("failed to create the swarm's certificate authority")]
    Authority(#[from] shoal_transport::ca::AuthorityError),
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error("failed to store the swarm's initial state")]
    Init(#[from] shoal_manager::InitError),
    #[error(
        "this node is not part of a swarm, so it has no state to recover: omit --force-new-cluster"
    )]
    NoSwarm,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error("{ALREADY_MEMBER}")]
    AlreadyMember,
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("{0}")]
    Refused(String),
    /// The join failed, and a retry would not help. For example, the clocks differ or the address does not belong to a manager.
    #[error("no manager of the swarm could be reached: {0}")]
    Failed(String),
    /// A retry may help, because the managers may be starting.
    #[error("no swarm manager is responding: {0}")]
    Unreachable(String),
    #[error(
        "Timeout was reached before node joined: no manager answers ({0}). The attempt to join the swarm will continue in \
         the background. Use the \"docker info\" command to see the current swarm status of your node, and \
         \"docker swarm leave\" to end it."
    )]
    Pending(String),
    #[error(transparent)]
    Member(#[from] MemberError),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum LeaveError {
    #[error("This node is not part of a swarm")]
    NotMember,
    #[error(
        "You are attempting to leave the swarm on a node that is participating as a manager. {} \
         Use `--force` to ignore this message.",
        consequence(*managers)
    )]
    Manager { managers: usize },
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

/// Describes what happens if one manager leaves a swarm that has `managers` managers.
fn consequence(managers: usize) -> String {
    match managers {
        0 | 1 => "Removing the last manager erases all current state of the swarm.".to_owned(),
        2 => "Leaving the swarm will leave the other manager without a quorum. Demote this node first \
              (`docker node demote`)."
            .to_owned(),
        more => format!(
            "Leaving the swarm will leave you with {} managers, of which {} are needed for a quorum. Demote this \
             node first (`docker node demote`), so that the others no longer count it.",
            more - 1,
            (more - 1) / 2 + 1
        ),
    }
}
