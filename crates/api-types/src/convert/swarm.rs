//! Converts the swarm to Docker's JSON.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD};
use shoal_types::object::{Cluster, SnapshotSettings, UnlockKey};
use x509_parser::pem::parse_x509_pem;

use super::fields::{created, nanos, updated, version};
use crate::wire;

/// Docker's default: 90 days.
pub const CERTIFICATE_LIFE: Duration = Duration::from_hours(90 * 24);

/// Docker's default snapshot interval. With this value, a snapshot may be delayed until the log is larger than the previous
/// snapshot.
const SNAPSHOT_INTERVAL: u64 = 10_000;

/// Docker's default for the number of log entries that are kept for slow followers.
const SLOW_FOLLOWERS: u64 = 500;

pub fn swarm_spec(cluster: &Cluster) -> wire::SwarmSpec {
    let mut spec = default_swarm_spec();
    spec.name.clone_from(&cluster.name);
    spec.labels = Some(cluster.labels.clone());
    spec.orchestration.task_history_retention_limit = Some(cluster.task_history_limit);
    spec.dispatcher.heartbeat_period = nanos(cluster.heartbeat_period);
    if cluster.snapshots.interval != 0 {
        spec.raft.snapshot_interval = cluster.snapshots.interval;
    }
    spec.raft.keep_old_snapshots = Some(cluster.snapshots.older);
    if cluster.snapshots.for_slow_followers != 0 {
        spec.raft.log_entries_for_slow_followers = cluster.snapshots.for_slow_followers;
    }
    let ticks = [&mut spec.raft.election_tick, &mut spec.raft.heartbeat_tick];
    for (shown, stored) in ticks.into_iter().zip(cluster.extensions.raft_ticks) {
        if stored != 0 {
            *shown = stored.into();
        }
    }
    spec.encryption_config.auto_lock_managers = cluster.unlock_key.is_some();
    spec.task_defaults.log_limit = Some(cluster.extensions.log_limit)
        .filter(|limit| *limit > 0 || cluster.extensions.unlimited_logs);
    spec.encryption_config.encrypt_traffic = cluster.extensions.encrypt_traffic.then_some(true);
    spec.ca_config.force_rotate = cluster.extensions.force_rotate;
    // A cluster in local mode has no certificates, and so no certificate lifetime.
    if !cluster.trust.certificate_life.is_zero() {
        spec.ca_config.node_cert_expiry = nanos(cluster.trust.certificate_life);
    }
    spec
}

pub fn snapshots(raft: &wire::Raft) -> SnapshotSettings {
    SnapshotSettings {
        interval: Some(raft.snapshot_interval)
            .filter(|interval| *interval != SNAPSHOT_INTERVAL)
            .unwrap_or_default(),
        older: raft.keep_old_snapshots.unwrap_or_default(),
        for_slow_followers: Some(raft.log_entries_for_slow_followers)
            .filter(|entries| *entries != SLOW_FOLLOWERS)
            .unwrap_or_default(),
    }
}

/// Returns the election and heartbeat ticks, with 0 for a default, unless one is out of range.
pub fn raft_ticks(raft: &wire::Raft) -> Option<[u32; 2]> {
    let default = default_swarm_spec().raft;
    let stored = |ticks: i64, default| u32::try_from(if ticks == default { 0 } else { ticks }).ok();
    Some([
        stored(raft.election_tick, default.election_tick)?,
        stored(raft.heartbeat_tick, default.heartbeat_tick)?,
    ])
}

/// The prefix of an unlock key, as in SwarmKit (`manager/encryption`).
const UNLOCK_KEY: &str = "SWMKEY-1-";

pub fn unlock_key(key: &UnlockKey) -> String {
    format!("{UNLOCK_KEY}{}", STANDARD_NO_PAD.encode(key.0))
}

pub fn parse_unlock_key(text: &str) -> Option<UnlockKey> {
    let encoded = text.trim().strip_prefix(UNLOCK_KEY)?;
    let bytes = STANDARD_NO_PAD.decode(encoded).ok()?;
    bytes.try_into().ok().map(UnlockKey)
}

/// The spec of a swarm that was created without options.
fn default_swarm_spec() -> wire::SwarmSpec {
    wire::SwarmSpec {
        name: "default".to_owned(),
        orchestration: wire::Orchestration {
            task_history_retention_limit: Some(5),
        },
        raft: wire::Raft {
            snapshot_interval: SNAPSHOT_INTERVAL,
            keep_old_snapshots: Some(0),
            log_entries_for_slow_followers: SLOW_FOLLOWERS,
            election_tick: 10,
            heartbeat_tick: 1,
        },
        dispatcher: wire::Dispatcher {
            heartbeat_period: nanos(Cluster::HEARTBEAT_PERIOD),
        },
        ca_config: wire::CaConfig {
            node_cert_expiry: nanos(CERTIFICATE_LIFE),
            ..wire::CaConfig::default()
        },
        ..wire::SwarmSpec::default()
    }
}

/// Describes the root certificate, which issues all other certificates.
pub fn tls_info(trust_root: &str) -> wire::TlsInfo {
    let mut info = wire::TlsInfo {
        trust_root: trust_root.to_owned(),
        ..wire::TlsInfo::default()
    };
    if let Ok((_, pem)) = parse_x509_pem(trust_root.as_bytes())
        && let Ok(root) = pem.parse_x509()
    {
        info.cert_issuer_subject = root.subject().as_raw().to_vec();
        info.cert_issuer_public_key = root.public_key().raw.to_vec();
    }
    info
}

pub fn swarm(cluster: &Cluster, trust_root: &str, join_tokens: wire::JoinTokens) -> wire::Swarm {
    wire::Swarm {
        join_tokens,
        id: cluster.id.to_string(),
        version: version(&cluster.meta),
        created_at: created(&cluster.meta),
        updated_at: updated(&cluster.meta),
        spec: swarm_spec(cluster),
        tls_info: tls_info(trust_root),
        root_rotation_in_progress: cluster.extensions.root_rotation.is_some(),
        default_addr_pool: cluster
            .address_pools
            .iter()
            .map(ToString::to_string)
            .collect(),
        subnet_size: cluster.subnet_prefix.into(),
        data_path_port: cluster.data_path_port.into(),
    }
}
