//! The state of a swarm member, and the operations on it that several steps share.

use std::{sync::Arc, time::Duration};

use parking_lot::{Mutex, RwLock};
use shoal_manager::{Leader, Manager, ManagerConfig};
use shoal_membership::role::ManagerState;
use shoal_node_agent::{Agent, Serve};
use shoal_transport::{
    dial::Dialer,
    identity::{Credentials, NodeKey},
    stream::Stream,
};
use shoal_types::{
    NodeId, RaftId,
    text::error_chain,
    wire::{Accepted, Farewell, ManagerPeer, Purpose, RaftLane},
};
use tokio::{sync::watch, task::JoinHandle, time};
use tracing::{info, warn};

use super::{
    connector::{Connector, PROBE_TIMEOUT},
    error::MemberError,
    local_manager::LocalManager,
};
use crate::{directories::Directories, record::MemberRecord};

/// How long a forwarded API request waits for a leader to be known.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// The parts of a node that outlive its membership in a swarm.
#[derive(Clone)]
pub(crate) struct Parts {
    pub(crate) dirs: Arc<Directories>,
    pub(crate) agent: Agent,
    /// Serves API requests that other managers forward to this node.
    pub(crate) serve_api: Serve,
    /// Serves the requests that routers have received for the web page.
    pub(crate) serve_page: Serve,
    pub(crate) follow: Arc<dyn shoal_manager::FollowIo>,
    /// Set when the manager can no longer store its state.
    pub(crate) failure: watch::Sender<Option<String>>,
}

/// A node's membership in one swarm.
pub(crate) struct Member {
    pub(super) parts: Parts,
    record: RwLock<MemberRecord>,
    /// The connector to the managers, or `None` if the daemon runs with `--local`.
    pub(crate) connector: Option<Connector>,
    pub(super) local: RwLock<Option<LocalManager>>,
    /// Held while the manager is opened or closed, so that two tasks never open it at once.
    pub(super) transition: tokio::sync::Mutex<()>,
    pub(super) reconciler: Mutex<Option<JoinHandle<()>>>,
}

impl Member {
    /// Restores a membership. If the node is a manager, the manager is running when this returns.
    pub(crate) async fn start(
        parts: Parts,
        record: MemberRecord,
        credentials: Option<Credentials>,
    ) -> Result<Arc<Self>, MemberError> {
        let member = Self::new(parts, record, credentials);
        if member.record().raft.is_none() {
            member.connect_agent(None);
            return Ok(member);
        }
        match member.resume_manager().await {
            Err(error) if error.needs_api() => {
                let error = error_chain(&error);
                warn!(error, "failed to start the manager");
                member.parts.agent.suspend(error);
            }
            other => drop(other?),
        }
        Ok(member)
    }

    /// Creates a member without starting its manager or connecting its agent.
    pub(crate) fn new(
        parts: Parts,
        record: MemberRecord,
        credentials: Option<Credentials>,
    ) -> Arc<Self> {
        let connector = credentials.map(Connector::new);
        if let Some(connector) = &connector {
            let mut managers = parts.agent.assignments().managers.clone();
            managers.extend(record.managers.iter().cloned());
            connector.managers.set(managers);
            parts.agent.set_data_addr(record.data_addr().ok());
            parts.agent.set_trusted_roots(connector.trusted_roots());
        }
        Arc::new(Self {
            parts,
            record: RwLock::new(record),
            connector,
            local: RwLock::default(),
            transition: tokio::sync::Mutex::default(),
            reconciler: Mutex::default(),
        })
    }

    pub(crate) fn record(&self) -> MemberRecord {
        self.record.read().clone()
    }

    pub(crate) fn node(&self) -> NodeId {
        self.record.read().node
    }

    pub(crate) fn manager(&self) -> Option<Manager> {
        let local = self.local.read();
        local.as_ref().map(|local| local.manager.clone())
    }

    pub(crate) fn manager_state(&self) -> ManagerState {
        match &*self.local.read() {
            None => ManagerState::Stopped,
            Some(local) if local.is_confirmed => ManagerState::Running,
            Some(_) => ManagerState::Unconfirmed,
        }
    }

    /// Connects to the leader's API. Returns `None` if this node is the leader.
    pub(crate) async fn leader_api(&self) -> Result<Option<Stream>, MemberError> {
        let manager = self.manager().ok_or(MemberError::NoLeader)?;
        let known = manager.wait_leader(LEADER_TIMEOUT).await;
        let (leader, tls) = match (&known, &self.connector) {
            (Leader::Here, _) => return Ok(None),
            (Leader::At(leader), Some(connector)) => (leader, &connector.tls),
            _ => return Err(MemberError::NoLeader),
        };
        // Cancel-safe: no request has been sent yet.
        tokio::select! {
            stream = tls.connect(&leader.addr, Some(leader.node), Purpose::Api) => Ok(Some(stream?)),
            // Stop connecting when the leader changes, because a connection to a dead host would hang until it times out.
            () = manager.no_longer(&known) => Err(MemberError::NoLeader),
        }
    }

    /// Connects the agent's session to the managers, including this node's own manager, `local`.
    pub(super) fn connect_agent(&self, local: Option<Dialer>) {
        let remote = self.connector.as_ref().map(|remote| remote.dialer.clone());
        let dialer = match (local, remote) {
            (Some(local), Some(remote)) => Dialer::both(local, remote),
            (Some(dialer), None) | (None, Some(dialer)) => dialer,
            (None, None) => return,
        };
        let serve = self.parts.serve_api.clone();
        self.parts.agent.join(self.node(), dialer, serve);
    }

    /// Edits the member record. The change is saved to disk before it is applied in memory.
    pub(super) fn update(&self, edit: impl FnOnce(&mut MemberRecord)) -> Result<(), MemberError> {
        // Readers do not wait for the disk.
        let record = shoal_engine::on_disk(|| self.record.upgradable_read());
        let mut next = record.clone();
        edit(&mut next);
        if next != *record {
            shoal_engine::on_disk(|| self.parts.dirs.save_record(&next))?;
            *parking_lot::RwLockUpgradableReadGuard::upgrade(record) = next;
        }
        Ok(())
    }

    pub(super) fn save_managers(&self, managers: &[ManagerPeer]) {
        if !managers.is_empty()
            && self.record.read().managers != managers
            && let Err(error) = self.update(|record| record.managers = managers.to_vec())
        {
            let error = error_chain(&error);
            warn!(error, "failed to save the addresses of the managers");
        }
    }

    pub(super) fn install_certificate(
        &self,
        connector: &Connector,
        (key, accepted): (NodeKey, Accepted),
    ) -> Result<(), MemberError> {
        let credentials = Credentials::new(key, accepted.certificate, accepted.root_certificate)?;
        self.parts.dirs.save_credentials(&credentials)?;
        let role = credentials.identity().role.as_str();
        info!(role, "installed a new node certificate");
        connector.credentials.send_replace(credentials);
        // Report the roots last, because the leader relies on them being saved and in use.
        self.parts
            .agent
            .set_trusted_roots(connector.trusted_roots());
        Ok(())
    }

    /// Starts the manager with its stored Raft ID. Fails if another machine already uses that ID, because two copies of one
    /// voter could elect two leaders.
    pub(crate) async fn resume_manager(&self) -> Result<Manager, MemberError> {
        let raft = self.record().raft().ok_or(MemberError::NoManager)?;
        if let Some(addr) = self.find_duplicate(raft).await {
            let node = self.node();
            return Err(MemberError::Duplicate { node, addr });
        }
        Ok(self.start_manager(self.open_manager(raft, false).await?))
    }

    /// Returns an address at which another process answers with this Raft ID. This node's port is not open yet, so any answer
    /// comes from another machine.
    async fn find_duplicate(&self, raft: RaftId) -> Option<String> {
        let (tls, record) = (&self.connector.as_ref()?.tls, self.record());
        let purpose = Purpose::Raft {
            to: raft,
            lane: RaftLane::Heartbeat,
        };
        let own = record.managers.iter().filter(|own| own.node == record.node);
        let mut addrs: Vec<String> = own.map(|own| own.addr.clone()).collect();
        addrs.extend(record.advertised().ok().map(|addr| addr.to_string()));
        addrs.sort();
        addrs.dedup();
        for addr in addrs {
            let probe = tls.connect(&addr, Some(record.node), purpose);
            if let Ok(Ok(_stream)) = time::timeout(PROBE_TIMEOUT, probe).await {
                return Some(addr);
            }
        }
        None
    }

    /// Opens the Raft store and the cluster port. If `alone` is true, all other members are removed from the stored Raft group.
    pub(super) async fn open_manager(
        &self,
        raft: RaftId,
        alone: bool,
    ) -> Result<LocalManager, MemberError> {
        let (record, dirs) = (self.record(), &self.parts.dirs);
        let tls = self.connector.as_ref().map(|connector| &connector.tls);
        // The Raft ID is saved only after the store is created, so a saved ID means that the store must exist.
        let has_state = dirs
            .record()?
            .is_some_and(|saved| saved.raft() == Some(raft));
        let config = ManagerConfig {
            dir: dirs.directory("swarm/raft")?,
            node: record.node,
            raft,
            has_state,
            tuning: shoal_manager::Tuning::default(),
            key: dirs.raft_key(has_state)?,
            cluster: tls.cloned(),
            alone,
            follow: Some(self.parts.follow.clone()),
        };
        let mut port = None;
        if let (Some(tls), Some(addr)) = (tls, record.listen_addr()) {
            let bound = tls.bind(addr).await;
            port = Some(bound.map_err(|source| MemberError::Listen { addr, source })?);
        }
        let manager = Manager::open(config).await?;
        Ok(LocalManager::new(manager, port, &self.parts))
    }

    /// Makes an opened manager available to this node's API and agent.
    pub(super) fn start_manager(&self, mut local: LocalManager) -> Manager {
        let (dialer, manager) = (local.serve_in_process(), local.manager.clone());
        *self.local.write() = Some(local);
        self.connect_agent(Some(dialer));
        manager
    }

    /// Stops the manager, and moves the agent's session to the other managers.
    pub(super) async fn stop_manager(&self) {
        let local = self.local.write().take();
        self.connect_agent(None);
        if let Some(local) = local {
            local.shutdown().await;
        }
    }

    /// Whether another manager would wait for this node's heartbeats.
    pub(crate) fn has_other_managers(&self) -> bool {
        self.connector.is_some() && self.manager().is_none_or(|manager| manager.has_others())
    }

    /// Tells the leader why this node's heartbeats are about to stop.
    pub(crate) async fn send_farewell(&self, farewell: Farewell) {
        if let Some(connector) = &self.connector
            && self.has_other_managers()
            && let Err(error) = connector.send_farewell(self.manager(), farewell).await
        {
            let error = error_chain(&error);
            info!(
                error,
                "failed to notify the leader that this node is stopping"
            );
        }
    }

    /// Stops the reconcile loop and the manager. Containers and networks keep running.
    pub(crate) async fn shutdown(&self) {
        let reconciler = self.reconciler.lock().take();
        if let Some(reconciler) = reconciler {
            reconciler.abort();
            // The task was aborted, so the error is expected.
            let _ = reconciler.await;
        }
        self.close_manager().await;
    }

    /// Stops the manager, without moving the agent's session.
    pub(super) async fn close_manager(&self) {
        let local = self.local.write().take();
        if let Some(local) = local {
            local.shutdown().await;
        }
    }
}
