//! Nodes (moby `api/types/swarm/node.go`).

use super::{
    common::{Map, Version, object},
    json::base64_bytes,
    service::{Platform, Resources},
    state::{Availability, NodeRole, NodeState, Reachability},
    time::Time,
};

/// The node label with the SSH address at which `shoal node add` has reached the server.
pub const LOGIN_LABEL: &str = "shoal.ssh";

object! {
    Node {
        id: String = "ID";
        version: Version = "Version";
        created_at: Time = "CreatedAt";
        updated_at: Time = "UpdatedAt";
        spec: NodeSpec = "Spec";
        description: NodeDescription = "Description";
        status: NodeStatus = "Status";
        manager_status: Option<ManagerStatus> = "ManagerStatus" omitempty;
    }

    NodeSpec {
        name: String = "Name" omitempty;
        labels: Map = "Labels";
        role: NodeRole = "Role" omitempty;
        availability: Availability = "Availability" omitempty;
    }

    NodeDescription {
        hostname: String = "Hostname" omitempty;
        platform: Platform = "Platform";
        resources: Resources = "Resources";
        engine: EngineDescription = "Engine";
        tls_info: TlsInfo = "TLSInfo";
    }

    EngineDescription {
        engine_version: String = "EngineVersion" omitempty;
        labels: Map = "Labels" omitempty;
        plugins: Vec<PluginDescription> = "Plugins" omitempty;
    }

    PluginDescription {
        kind: String = "Type" omitempty;
        name: String = "Name" omitempty;
    }

    TlsInfo {
        /// PEM.
        trust_root: String = "TrustRoot" omitempty;
        #[serde(with = "base64_bytes")]
        cert_issuer_subject: Vec<u8> = "CertIssuerSubject" omitempty;
        #[serde(with = "base64_bytes")]
        cert_issuer_public_key: Vec<u8> = "CertIssuerPublicKey" omitempty;
    }

    NodeStatus {
        state: NodeState = "State" omitempty;
        message: String = "Message" omitempty;
        addr: String = "Addr" omitempty;
        /// The node's own address if it is behind NAT; `Addr` is then that of its router. Docker
        /// lacks this field.
        lan_addr: String = "LANAddr" omitempty;
    }

    /// The options of a retirement's next step. Docker lacks this object.
    RetireRequest {
        /// Continues despite `Losses`.
        force: bool = "Force" omitempty;
        /// Counts the current wait as a loss, unless it is for a move or for the managers.
        give_up: bool = "GiveUp" omitempty;
        /// Also demotes and removes the node. Otherwise, the steps end once it is `Empty`.
        finish: bool = "Finish" omitempty;
        /// The first response's `Since`. A move that has failed since then is a loss.
        since: i64 = "Since" omitempty;
        /// The node that takes over its labels, constraints, role and volumes.
        successor: String = "Successor" omitempty;
        /// In a dry run, the name of a successor that has yet to join.
        planned_successor: String = "PlannedSuccessor" omitempty;
        /// Performs only the steps that put the successor in place. `Losses` do not prevent them.
        prepare: bool = "Prepare" omitempty;
    }

    /// What remains of a node's retirement. Docker lacks this object.
    RetirePlan {
        id: String = "ID";
        /// The request has started the first one, unless `Losses` prevented that. Empty at the end.
        steps: Vec<String> = "Steps";
        /// What cannot move, each with its remedy.
        losses: Vec<String> = "Losses";
        notes: Vec<String> = "Notes";
        since: i64 = "Since";
        /// The first step is a volume's move.
        is_moving: bool = "Moving" omitempty;
        /// Only the demotion and the removal remain.
        is_empty: bool = "Empty" omitempty;
        /// The node was retired with `Force`.
        is_forced: bool = "Forced" omitempty;
        /// The node was down, so only its last report was checked.
        was_down: bool = "WasDown" omitempty;
        /// The plan uses the request's successor.
        has_successor: bool = "HasSuccessor" omitempty;
        /// The number of steps at the start that put the successor in place.
        preparations: u32 = "Preparations" omitempty;
        /// With a successor, the volumes of a node that is down. They block the steps until they are
        /// failed over or restored.
        stranded: Vec<String> = "Stranded" omitempty;
    }

    /// The moves that would balance the nodes. Docker lacks this object.
    BalancePlan {
        nodes: Vec<BalanceNode> = "Nodes";
        moves: Vec<BalanceMove> = "Moves";
        /// The reason why automatic moves are waiting.
        pause: String = "Pause" omitempty;
    }

    BalanceNode {
        id: String = "ID";
        hostname: String = "Hostname";
        memory_bytes: u64 = "MemoryBytes";
        /// The node is ready, active and not sick. Other nodes take no part.
        is_available: bool = "Available";
        /// The stateless tasks of projects.
        tasks: u64 = "Tasks";
        planned_tasks: u64 = "PlannedTasks";
        volumes: u64 = "Volumes";
        planned_volumes: u64 = "PlannedVolumes";
    }

    /// The move of a task, or of volumes with their services.
    BalanceMove {
        services: Vec<String> = "Services";
        task: String = "TaskID" omitempty;
        volumes: Vec<String> = "Volumes" omitempty;
        /// The ID of the current node.
        from: String = "From";
        to: String = "To";
        /// The leader performs this move without a request.
        is_automatic: bool = "Automatic" omitempty;
    }

    ManagerStatus {
        leader: bool = "Leader" omitempty;
        reachability: Reachability = "Reachability" omitempty;
        addr: String = "Addr" omitempty;
    }
}

impl Node {
    /// Returns why the node does not work although it is connected.
    pub fn sickness(&self) -> Option<&str> {
        let status = &self.status;
        (status.state == NodeState::Ready && !status.message.is_empty())
            .then_some(status.message.as_str())
    }

    /// The name in the node's spec, or else its hostname.
    pub fn name(&self) -> &str {
        if self.spec.name.is_empty() {
            &self.description.hostname
        } else {
            &self.spec.name
        }
    }
}
