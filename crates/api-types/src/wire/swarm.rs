//! The swarm (moby `api/types/swarm/swarm.go`).

use super::{
    common::{Map, Version, object},
    node::TlsInfo,
    service::DriverConfig,
    state::LocalNodeState,
    time::Time,
};

/// The start of the entry in [`SwarmInfo::warnings`] of a manager whose address has changed.
pub const ADDRESS_LOST: &str = "WARNING: this manager no longer has its advertised address";

/// The text that replaces the join tokens in local mode. Docker's client prints tokens unchanged, so this is the only way to
/// show its users an explanation.
pub const NO_JOIN_TOKEN: &str =
    "<none: start the daemon without --local to let nodes join, see shoal swarm join-token worker>";

/// The swarm as included in `GET /info`, without its join tokens.
pub type ClusterInfo = Swarm;

/// The start of the swarm's warnings about unprotected traffic between nodes.
pub const TRAFFIC_EXPOSED: &str = "WARNING: container traffic between nodes";

object! {
    /// `GET /swarm`.
    Swarm {
        id: String = "ID";
        version: Version = "Version";
        created_at: Time = "CreatedAt";
        updated_at: Time = "UpdatedAt";
        spec: SwarmSpec = "Spec";
        tls_info: TlsInfo = "TLSInfo";
        root_rotation_in_progress: bool = "RootRotationInProgress";
        default_addr_pool: Vec<String> = "DefaultAddrPool";
        subnet_size: u32 = "SubnetSize";
        data_path_port: u32 = "DataPathPort";
        /// Empty in `GET /info`.
        join_tokens: JoinTokens = "JoinTokens" omitempty;
    }

    JoinTokens {
        worker: String = "Worker";
        manager: String = "Manager";
    }

    SwarmSpec {
        name: String = "Name" omitempty;
        /// Docker's client sends `null` in `swarm init`.
        labels: Option<Map> = "Labels";
        orchestration: Orchestration = "Orchestration";
        raft: Raft = "Raft";
        dispatcher: Dispatcher = "Dispatcher";
        ca_config: CaConfig = "CAConfig";
        task_defaults: TaskDefaults = "TaskDefaults";
        encryption_config: Encryption = "EncryptionConfig";
    }

    Orchestration {
        /// The number of tasks kept for each slot. A negative value keeps all.
        task_history_retention_limit: Option<i64> = "TaskHistoryRetentionLimit" omitempty;
    }

    Raft {
        snapshot_interval: u64 = "SnapshotInterval" omitempty;
        keep_old_snapshots: Option<u64> = "KeepOldSnapshots" omitempty;
        log_entries_for_slow_followers: u64 = "LogEntriesForSlowFollowers" omitempty;
        election_tick: i64 = "ElectionTick";
        heartbeat_tick: i64 = "HeartbeatTick";
    }

    Dispatcher {
        /// Nanoseconds.
        heartbeat_period: i64 = "HeartbeatPeriod" omitempty;
    }

    CaConfig {
        /// Nanoseconds.
        node_cert_expiry: i64 = "NodeCertExpiry" omitempty;
        external_cas: Vec<ExternalCa> = "ExternalCAs" omitempty;
        signing_ca_cert: String = "SigningCACert" omitempty;
        signing_ca_key: String = "SigningCAKey" omitempty;
        force_rotate: u64 = "ForceRotate" omitempty;
    }

    ExternalCa {
        protocol: String = "Protocol";
        url: String = "URL";
        options: Map = "Options" omitempty;
        ca_cert: String = "CACert";
    }

    TaskDefaults {
        log_driver: Option<DriverConfig> = "LogDriver" omitempty;
        /// Shoal's extension: the size in bytes of each container log that has no `max-size`. 0 removes
        /// the limit, and an update without the field keeps it.
        log_limit: Option<u64> = "LogLimit" omitempty;
    }

    Encryption {
        auto_lock_managers: bool = "AutoLockManagers";
        /// Whether all traffic between nodes is encrypted. Docker lacks this field, so an update
        /// without it keeps the setting.
        encrypt_traffic: Option<bool> = "EncryptTraffic" omitempty;
    }

    InitRequest {
        listen_addr: String = "ListenAddr";
        advertise_addr: String = "AdvertiseAddr";
        data_path_addr: String = "DataPathAddr";
        data_path_port: u32 = "DataPathPort";
        force_new_cluster: bool = "ForceNewCluster";
        spec: SwarmSpec = "Spec";
        auto_lock_managers: bool = "AutoLockManagers";
        /// `active`, `pause` or `drain`. Empty means `active`.
        availability: String = "Availability";
        default_addr_pool: Vec<String> = "DefaultAddrPool";
        subnet_size: u32 = "SubnetSize";
    }

    JoinRequest {
        listen_addr: String = "ListenAddr";
        advertise_addr: String = "AdvertiseAddr";
        data_path_addr: String = "DataPathAddr";
        remote_addrs: Vec<String> = "RemoteAddrs";
        join_token: String = "JoinToken";
        availability: String = "Availability";
    }

    /// The body of `POST /swarm/check`, which reports the objects of a deployment that the cluster would refuse.
    DeploymentCheck {
        /// The IDs of the services that the deployment removes first.
        remove: Vec<String> = "Remove" omitempty;
        networks: Vec<super::network::NetworkCreate> = "Networks" omitempty;
        secrets: Vec<super::secret::SecretSpec> = "Secrets" omitempty;
        configs: Vec<super::secret::SecretSpec> = "Configs" omitempty;
        services: Vec<DeployedService> = "Services" omitempty;
        /// The lifetime that the deployment's lease will ask for.
        lifetime: i64 = "Lifetime" omitempty;
        /// Also checks that each task of these new services would get a node with its devices and
        /// runtime. It is ignored for a stack's token.
        checks_placement: bool = "ChecksPlacement" omitempty;
        /// The labels that this check assumes, by the ID of their node.
        node_labels: std::collections::BTreeMap<String, super::Map> = "NodeLabels" omitempty;
    }

    DeployedService {
        /// `null` for a new service.
        id: Option<String> = "ID";
        /// The service's spec, which refers to secrets and configs by name.
        spec: super::service::ServiceSpec = "Spec";
    }

    /// The response to `POST /swarm/check`.
    DeploymentVerdict {
        problems: Vec<DeploymentProblem> = "Problems";
        /// The names of the secrets whose content would change.
        replaced_secrets: Vec<String> = "ReplacedSecrets" omitempty;
        replaced_configs: Vec<String> = "ReplacedConfigs" omitempty;
        /// Whether every node supports encrypted networks.
        can_encrypt: bool = "CanEncrypt" omitempty;
        /// Always true, like the next field. The client of release 0.7.0 reads them.
        accepts_file_times: bool = "AcceptsFileTimes" omitempty;
        /// Always true.
        accepts_file_parts: bool = "AcceptsFileParts" omitempty;
        /// The replaced secrets that would get the content of an earlier deployment.
        reverted_secrets: Vec<String> = "RevertedSecrets" omitempty;
        groups: Vec<DeployedGroup> = "Groups" omitempty;
        /// The names of the volumes that would start without data.
        empty_volumes: Vec<String> = "EmptyVolumes" omitempty;
        /// Whether the router serves Traefik's labels.
        traefik_labels: bool = "TraefikLabels" omitempty;
        /// Set only with the query parameter `hostPaths`.
        host_paths: Vec<HostPathSurvey> = "HostPaths" omitempty;
        /// For each service, the architectures of the nodes that have its devices, meet its
        /// constraints and are not drained. The most common architecture comes first.
        architectures: std::collections::BTreeMap<String, Vec<String>> = "Architectures" omitempty;
        /// The names of the CDI devices of all nodes.
        cdi_devices: Vec<String> = "CDIDevices" omitempty;
        /// Lines for a plan: how volumes would be protected, what that costs and what is missing.
        protection_notes: Vec<String> = "ProtectionNotes" omitempty;
        /// The existing volumes of the services that support snapshots.
        snapshot_volumes: Vec<String> = "SnapshotVolumes" omitempty;
        /// The stack has protected data, of which a deployment can take a restore point.
        has_protected_data: bool = "HasProtectedData" omitempty;
    }

    /// The body of `POST /host-paths/check`.
    HostPathCheck {
        paths: Vec<String> = "Paths";
    }

    /// What the nodes have in one host path of a service.
    HostPathSurvey {
        service: String = "Service";
        path: String = "Path";
        nodes: Vec<HostPathNode> = "Nodes";
    }

    HostPathNode {
        id: String = "ID";
        hostname: String = "Hostname";
        /// `null` if the node did not answer, or failed to read the path.
        has_files: Option<bool> = "HasFiles";
        meets_constraints: bool = "MeetsConstraints";
    }

    /// Services that would run on one node.
    DeployedGroup {
        services: Vec<String> = "Services";
        /// The ID of the home; empty if the group has a problem or a warning instead.
        node_id: String = "NodeID" omitempty;
        /// The name of the home.
        node: String = "Node" omitempty;
        volumes: Vec<GroupData> = "Volumes" omitempty;
        /// The written host paths, and the volumes that cannot move.
        paths: Vec<GroupData> = "Paths" omitempty;
        /// The services that have tasks on other nodes than the home.
        relocated: Vec<String> = "Relocated" omitempty;
        /// Why the group cannot run.
        problem: String = "Problem" omitempty;
        /// Why the group has no home, although it may be deployed.
        warning: String = "Warning" omitempty;
    }

    GroupData {
        name: String = "Name";
        /// The names of the nodes that have the data now.
        nodes: Vec<String> = "Nodes" omitempty;
    }

    DeploymentProblem {
        /// The name of the list in the request that holds the object.
        kind: String = "Kind";
        name: String = "Name";
        message: String = "Message";
        code: Option<super::error::ErrorCode> = "Code";
        /// The path of the invalid field.
        #[serde(serialize_with = "super::json::null_if_empty")]
        field: String = "Field";
        /// The exceptions with which a deploy token could store the object.
        allow: Vec<String> = "Allow" omitempty;
    }

    UnlockKey {
        unlock_key: String = "UnlockKey";
    }

    /// The part of `GET /info` about the swarm.
    SwarmInfo {
        node_id: String = "NodeID";
        node_addr: String = "NodeAddr";
        local_node_state: LocalNodeState = "LocalNodeState";
        control_available: bool = "ControlAvailable";
        error: String = "Error";
        remote_managers: Option<Vec<Peer>> = "RemoteManagers";
        nodes: u64 = "Nodes" omitempty;
        managers: u64 = "Managers" omitempty;
        cluster: Option<ClusterInfo> = "Cluster" omitempty;
        warnings: Vec<String> = "Warnings" omitempty;
    }

    Peer {
        node_id: String = "NodeID";
        addr: String = "Addr";
        /// Only managers report this and `Login`. Docker lacks both.
        hostname: String = "Hostname" omitempty;
        login: String = "Login" omitempty;
    }
}
