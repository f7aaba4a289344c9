//! The errors of the control API. The messages are Docker's, where Docker has one.

use std::{fmt, sync::Arc};

use shoal_raft_store::{ProposeError, ReadError, Rejection};
use shoal_types::{RaftId, object::Kind};

use crate::cluster::no_quorum::NoQuorum;

#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// The request is invalid. `field` is the path of the offending field.
    #[error("{message}")]
    Invalid { field: String, message: String },
    #[error("{kind} {reference} not found")]
    NotFound { kind: Kind, reference: String },
    #[error("name conflicts with an existing object: {kind} {name} already exists")]
    NameConflict { kind: Kind, name: String },
    #[error("{message}")]
    InUse { kind: Kind, message: String },
    /// The object has been written since the version that the request names.
    #[error("update out of sequence")]
    OutOfSequence { kind: Kind, id: String },
    /// The request is not possible in the current state of the object or the cluster.
    #[error("{message}")]
    Precondition { message: String },
    #[error("{message}")]
    NotSupported { message: String },
    #[error("{}", no_leader(leader))]
    NoLeader { leader: Option<RaftId> },
    /// There is no quorum. The change may still be committed when enough managers return.
    #[error("{lost}. The change may or may not take effect: check before you retry")]
    NoQuorum { lost: Arc<NoQuorum> },
    #[error(
        "this node is not part of a swarm: run \"docker swarm init\" or \"docker swarm join\" first"
    )]
    NoCluster,
    #[error("the cluster is unavailable")]
    Unavailable(#[from] Unavailable),
}

/// Why the store cannot serve a request.
#[derive(Debug, thiserror::Error)]
pub enum Unavailable {
    #[error(transparent)]
    Write(ProposeError),
    #[error(transparent)]
    Read(ReadError),
    #[error("too many concurrent changes; try again")]
    Contention,
    #[error("a node is reconnecting; try again")]
    Reconnecting,
}

fn no_leader(leader: &Option<RaftId>) -> String {
    match leader {
        Some(leader) => {
            format!("this manager is not the leader; the leader is raft member {leader}")
        }
        None => {
            "The swarm does not have a leader. It's possible that too few managers are online. \
                 Make sure more than half of the managers are online."
                .to_owned()
        }
    }
}

impl ControlError {
    pub(crate) fn invalid(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self::Invalid {
            field: field.into(),
            message: message.into(),
        }
    }

    pub(crate) fn precondition(message: impl ToString) -> Self {
        let message = message.to_string();
        Self::Precondition { message }
    }

    pub(crate) fn not_found(kind: Kind, reference: impl fmt::Display) -> Self {
        Self::NotFound {
            kind,
            reference: reference.to_string(),
        }
    }
}

impl From<Rejection> for ControlError {
    fn from(rejection: Rejection) -> Self {
        let message = rejection.to_string();
        match rejection {
            Rejection::NotFound { kind, id } => Self::not_found(kind, id),
            Rejection::Exists { kind, id } => Self::NameConflict { kind, name: id },
            Rejection::NameTaken { kind, name } => Self::NameConflict { kind, name },
            Rejection::OutOfSequence { kind, id, .. } => Self::OutOfSequence { kind, id },
            Rejection::InUse { kind, .. } => Self::InUse { kind, message },
            Rejection::NoPreviousSpec { .. }
            | Rejection::NotScheduled { .. }
            | Rejection::RunActive { .. }
            | Rejection::RunOutdated { .. }
            | Rejection::AddressTaken { .. }
            | Rejection::Predefined { .. }
            | Rejection::NodeTooOld { .. }
            | Rejection::VolumeChanged { .. }
            | Rejection::VniTaken { .. }
            | Rejection::IngressExists { .. } => Self::Precondition { message },
            Rejection::TooManyTasks { .. } => Self::invalid("Mode.Replicated.Replicas", message),
            Rejection::TooManyBytes { .. } => Self::invalid("", message),
            Rejection::PortTaken { .. } => Self::invalid("EndpointSpec.Ports", message),
            Rejection::HostTaken {
                claimant, owner, ..
            } => {
                let rename = owner.strip_prefix("stack ").map(|stack| {
                    format!(". To rename that project with its data, run: shoal project -p {stack} rename {claimant}")
                });
                Self::invalid("Labels", message + &rename.unwrap_or_default())
            }
            Rejection::RouteTaken { .. }
            | Rejection::PageConflict { .. }
            | Rejection::RouterPortTaken { .. } => Self::invalid("Labels", message),
            Rejection::SubnetOverlap { .. } => Self::invalid("IPAM.Config.Subnet", message),
            Rejection::ModeChange { .. } => Self::NotSupported {
                message: "service mode change is not allowed".to_owned(),
            },
        }
    }
}

impl From<ProposeError> for ControlError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Rejected(rejection) => rejection.into(),
            ProposeError::NotLeader { leader } => Self::NoLeader { leader },
            ProposeError::TooLarge { bytes, limit } => Self::invalid(
                "",
                format!("the request is {bytes} bytes long, at most {limit} are allowed"),
            ),
            source => Unavailable::Write(source).into(),
        }
    }
}

impl From<ReadError> for ControlError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NotLeader { leader } => Self::NoLeader { leader },
            source => Unavailable::Read(source).into(),
        }
    }
}
