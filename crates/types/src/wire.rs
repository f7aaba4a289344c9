//! The messages between nodes.
//!
//! A session between an agent and the leader is one stream. The agent opens it with [`AgentMessage::Hello`]. The leader
//! answers with the node's complete [`Assignments`], and then sends every change. Anything that is not in the set must
//! not exist on the node. The agent rejects a set with an older generation than its own, so a deposed leader can do no
//! harm.
//!
//! On the cluster port every connection begins with one [`Purpose`].

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, ContainerId, Generation, NodeId, RaftId, ServiceId, TaskId, TaskState, TaskStatus,
    Timestamp,
    object::NodeDescription,
    spec::{Availability, Role},
};

mod assignments;
pub mod backup;
pub mod capture;
mod changes;
mod images;
mod log_search;
pub mod recovery;
mod replica;
pub(crate) mod router;
mod snapshot;
mod traffic;
mod usage;
mod volume;

pub use self::{
    assignments::{
        Assignments, DataPeer, ManagerPeer, NetworkAssignment, NetworkEndpoint, NetworkService,
        PublishedPort,
    },
    changes::{AssignmentChanges, ChangesError, NetworkChange, PeerChanges},
    images::{ImageAnswer, ImageRequest, ImageSource},
    log_search::{FoundLine, LogSearch, SearchFrame},
    replica::{
        LEASE_DURATION, LEASE_INTERVAL, LeaseAction, LeaseRequest, LeasedVolume, ReplicaCopy,
        ReplicaRequest,
    },
    router::{
        RouteAssignment, RouteBackend, RoutedService, RouterAssignment, RouterCertificate,
        RouterRemovals, RouterStatus,
    },
    snapshot::{
        SnapshotEvent, SnapshotKind, SnapshotRequest, SnapshotTransfer, VolumeSnapshot,
        check_snapshot_name,
    },
    traffic::{Responses, TrafficReport, TrafficTotals},
    usage::{
        History, HistoryPoint, MachineUsage, NodeUsage, Period, RequestRates, Sample, TaskUsage,
        VolumeUsage,
    },
    volume::{ImageFetch, VolumeAction, VolumeFrame, VolumeRequest},
};

/// The first frame of a connection on the cluster port, which selects its protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Purpose {
    /// One [`JoinRequest`] and its [`JoinAnswer`]. It needs no certificate.
    Join,
    /// One [`RenewRequest`] and its [`JoinAnswer`].
    Renew,
    /// An agent's session.
    Session,
    /// An agent opens the stream that [`ManagerMessage::Open`] requested.
    Reply { ticket: u64 },
    /// Messages of the Raft group, for the member with this id; managers only.
    Raft { to: RaftId, lane: RaftLane },
    /// API requests that another manager forwards.
    Api,
    /// One [`MemberRequest`] and its [`MemberAnswer`]; managers only.
    Member,
    /// One [`Farewell`] and its [`MemberAnswer`].
    Farewell,
    /// One [`ImageRequest`] and its [`ImageAnswer`]. Sent only after [`ManagerMessage::ServesImages`].
    Image,
    /// One [`NatCheck`](crate::nat::NatCheck) and its answer. It needs no certificate.
    NatCheck,
    /// The HTTP requests that a router has received for the web page.
    Page,
}

/// A separate connection for one class of Raft messages, so that they do not wait behind others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RaftLane {
    Log,
    Heartbeat,
    Snapshot,
}

/// A request to join the cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("JoinRequest({node}, {description:?}, ..)")]
pub struct JoinRequest {
    /// The secret of a join token, which determines the node's role.
    pub secret: [u8; 16],
    /// Chosen by the node.
    pub node: NodeId,
    /// PKCS #10, DER; only its key is used.
    pub signing_request: Vec<u8>,
    pub availability: Availability,
    pub description: NodeDescription,
    /// The node's own clock.
    pub now: Timestamp,
}

/// A request for a new certificate with the node's current role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewRequest {
    /// PKCS #10, DER; only its key is used.
    pub signing_request: Vec<u8>,
}

/// The reason in [`JoinAnswer::Refused`] for a wrong token. Nodes of different releases compare it, so it cannot change.
pub const INVALID_JOIN_TOKEN: &str = "A valid join token is necessary to join this cluster";

/// Answer to [`JoinRequest`] and [`RenewRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinAnswer {
    Accepted(Box<Accepted>),
    Refused {
        reason: String,
    },
    /// This manager is not the leader. Retry at `leader`, if it is known.
    Elsewhere {
        leader: Option<ManagerPeer>,
    },
}

/// The credentials and manager addresses for an accepted node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accepted {
    pub cluster: ClusterId,
    pub role: Role,
    /// X.509, DER.
    pub certificate: Vec<u8>,
    /// The root that signed `certificate`, in DER. During a root rotation, the other trusted root follows it.
    pub root_certificate: Vec<u8>,
    pub managers: Vec<ManagerPeer>,
}

/// A manager's request to change its own membership in the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRequest {
    /// Adds the manager, which has opened an empty store as `raft`. `addr` is `host:port`; an unspecified host means
    /// the connection's source address.
    Add { raft: RaftId, addr: String },
    /// Changes the manager's address.
    Move { raft: RaftId, addr: String },
    /// The node is leaving the cluster.
    Leave,
}

/// A node's notice that it is about to disconnect, which spares the leader the heartbeat timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Farewell {
    /// The daemon is stopping and is expected back. Its containers keep running.
    Restart,
    /// The machine is shutting down, which stops its containers.
    Shutdown,
    /// The node is leaving the cluster.
    Leave,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberAnswer {
    Done,
    Refused {
        reason: String,
    },
    /// This manager is not the leader. Retry at `leader`, if it is known.
    Elsewhere {
        leader: Option<ManagerPeer>,
    },
}

/// A stream that an agent is asked to open on a separate connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Open {
    /// Output of one of the node's tasks: [`LogFrame`]s until the end of the stream.
    Logs { task: TaskId, options: LogOptions },
    /// The node's container API, over HTTP.
    Containers,
    /// One request to the node's image store, for this image only.
    Image { image: String },
    /// One side of a volume move: [`VolumeFrame`]s.
    Volume(VolumeRequest),
    /// The target of a volume move gets an image, and answers with one [`VolumeFrame`].
    FetchImage(ImageFetch),
    /// One [`History`], summed over these containers.
    History {
        containers: Vec<ContainerId>,
        period: Period,
    },
    /// One map from these volumes' names to their [`VolumeUsage`]. It omits volumes that the node
    /// cannot measure.
    VolumeUsage(Vec<String>),
    /// One step of a volume's replication: [`VolumeFrame`]s.
    Replica(ReplicaRequest),
    /// A request about snapshots or staged data: [`VolumeFrame`]s.
    Snapshot(SnapshotRequest),
    /// A job for restic: [`VolumeFrame`]s.
    Backup(Box<backup::Request>),
    /// The frames of [`recovery`], for the leader's own node.
    Recovery,
    /// One [`TrafficTotals`].
    Traffic,
    /// [`SearchFrame`]s.
    SearchLogs(Box<LogSearch>),
    /// One [`PurgeReport`](crate::object::PurgeReport).
    PurgeStack(Box<crate::object::PurgeRequest>),
    /// The messages of [`capture`].
    Capture(capture::Request),
    /// One [`capture::CopySizes`] for these volumes or host paths.
    CopySizes(Vec<String>),
    /// [`VolumeFrame`]s.
    SnapshotTransfer(SnapshotTransfer),
    /// A JSON map from tasks to their [`Probe`](crate::behavior::Probe). The answer is such a map of
    /// their [`Behavior`](crate::behavior::Behavior).
    Observe(String),
    /// A question of the crate `measure` in JSON. The answer is a `Result<String, String>` with its
    /// JSON or an error.
    Measure(String),
    /// Like `SearchLogs`, with its [`LogSearch::context`].
    SearchLogsAround(Box<LogSearch>, usize),
}

/// Selects the records of a task's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogOptions {
    pub stdout: bool,
    pub stderr: bool,
    /// Keep streaming new output until the container exits.
    pub follow: bool,
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// This many of the newest lines; `None`: all.
    pub tail: Option<u64>,
}

/// A piece of a task's output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogFrame {
    Record {
        at: Timestamp,
        stderr: bool,
        bytes: Vec<u8>,
    },
    /// The rest of the output cannot be read.
    Failed { reason: String },
}

/// From an agent to the dispatcher.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum AgentMessage {
    /// First message of a session.
    Hello {
        node: NodeId,
        description: NodeDescription,
    },
    /// Sent at the period that the manager asks for.
    Heartbeat,
    /// The newest status of each task that changed since the last report.
    Status(Vec<(TaskId, TaskStatus)>),
    /// The machine changed (hostname, memory, labels).
    Description(NodeDescription),
    /// The agent has applied the set of this generation. It retries any part that failed.
    Applied(Generation),
    /// Replaces `Applied` while the node's router has open requests to `tasks`, which are no longer its backends. It is
    /// sent again when the list changes, and `Applied` is sent when the list is empty.
    Busy {
        generation: Generation,
        tasks: Vec<TaskId>,
    },
    /// These services have an `idle` route, and the node's router has had requests for them since the last report. It is
    /// sent once a second, and at once when a request is held.
    Wanted(Vec<ServiceId>),
    /// The node's newest measurements. Sent only after [`ManagerMessage::WantsUsage`].
    Usage(Box<NodeUsage>),
    /// Sent only while the node's assignments have a lease.
    Lease(LeaseRequest),
    /// Follows `Usage` if there were requests. Sent only after [`ManagerMessage::WantsTraffic`].
    Traffic(TrafficReport),
}

/// From the dispatcher to an agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[expect(
    clippy::large_enum_variant,
    reason = "a message is sent or handled at once, and never stored"
)]
pub enum ManagerMessage {
    /// Answer to `Hello`.
    Welcome { heartbeat: Duration },
    /// The node's complete assignment set, which replaces the previous one.
    Assignments(Assignments),
    /// The difference from the previous set of this session.
    Changes(Box<AssignmentChanges>),
    /// The node may not have a session; `reason` says why and what to do.
    Refused { reason: String },
    /// These task states are committed, so the agent need not report them again.
    StatusAccepted(Vec<(TaskId, TaskState)>),
    /// Asks the agent to connect with [`Purpose::Reply`] and this ticket, and to serve `open`.
    Open { ticket: u64, open: Open },
    /// This manager is not the leader. Reconnect to `leader`, if it is known.
    Elsewhere { leader: Option<ManagerPeer> },
    /// This manager accepts [`Purpose::Image`]. It follows the first `Welcome`.
    ServesImages,
    /// This manager accepts [`AgentMessage::Usage`]. It follows the first `Welcome`.
    WantsUsage,
    /// Grants the [`LeaseRequest`] with this serial number for these volumes.
    Lease { serial: u64, volumes: Vec<String> },
    /// This manager accepts [`AgentMessage::Traffic`]. It follows the first `Welcome`.
    WantsTraffic,
}
