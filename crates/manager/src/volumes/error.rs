//! The refusals of requests for a volume.

use shoal_types::NodeId;

/// Why a request for a volume is refused. `node` is a node's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VolumeError {
    #[error("volume {name} not found")]
    NotFound { name: String },
    #[error("node {id} not found")]
    NoSuchNode { id: NodeId },
    #[error(
        "volume {name} has no home; choose the node with the data: shoal volume home {name} NODE"
    )]
    NoHome { name: String },
    #[error("volume {name} is already on {node}")]
    AlreadyThere { name: String, node: String },
    #[error("volume {name} is moving to {node}; wait until the move has ended")]
    Moving { name: String, node: String },
    #[error(
        "volume {name} is on {node}, which is down or was removed; for the ways to continue, see: shoal status"
    )]
    HomeLost { name: String, node: String },
    #[error("node {node} accepts no tasks; choose a node that is ready and active")]
    Unavailable { node: String },
    #[error("node {node} is sick: {fault}")]
    Sick { node: String, fault: String },
    #[error(
        "node {node} does not meet the constraints of service {service}, which uses the volume"
    )]
    Unsuitable { node: String, service: String },
    #[error(
        "node {node} has another volume named {name}, which is never overwritten; remove it there first: shoal volume rm {name}"
    )]
    Conflict { name: String, node: String },
    #[error(
        "volume {name} stays with the {path}; copy those files, and give the services that write to them the constraint node.hostname==NODE"
    )]
    Pinned { name: String, path: String },
    #[error("volume {name} cannot {verb} while a service waits because {reason}")]
    Outdated {
        name: String,
        verb: &'static str,
        reason: String,
    },
    #[error("node {node} has no volume named {name}, or it has mount options")]
    NotOnNode { name: String, node: String },
    #[error("volume {name} is being restored or converted; wait until that has ended")]
    Busy { name: String },
    #[error("volume {name} has no data yet; restore it: shoal volume restore {name} --from latest")]
    Missing { name: String },
    #[error("{node} is taking over volume {name} from its replica; try again in a minute")]
    Promoting { name: String, node: String },
    #[error(
        "volume {name} has mount options, so its data is not on a node; restore it under another name"
    )]
    HasOptions { name: String },
    #[error(
        "volume {name} has separate copies on several nodes; combine them first: shoal volume merge {name}"
    )]
    Split { name: String },
    #[error(
        "volume {name} is on {home}, but the restore needs it on {node}; restore it under another name, or move it first: shoal volume move {name} {node}"
    )]
    Elsewhere {
        name: String,
        home: String,
        node: String,
    },
    #[error("no node is ready and active, so volume {name} cannot be restored")]
    NoNode { name: String },
    #[error(
        "volume {name} stands for a host path that no service saves; deploy its project first, or restore it under another name"
    )]
    UnknownDirectory { name: String },
    #[error(
        "volume {other} has the same host path on that node; restore {name} on another node, or under another name"
    )]
    SameDirectory { name: String, other: String },
    #[error(
        "the host path of volume {name} also has {other}; restore the volume under another name, and copy the files that you need"
    )]
    ForeignContent { name: String, other: String },
    #[error(
        "volume {name} is in use by service {service} on {node}; scale that service to 0 first"
    )]
    InUse {
        name: String,
        service: String,
        node: String,
    },
}

/// The error of a restore that a user has cancelled.
pub(crate) const CANCELLED: &str = "it was cancelled";
