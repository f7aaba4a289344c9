//! `swarm init`.

use std::{sync::Arc, time::Duration};

use shoal_manager::{Founding, InitOptions, Manager};
use shoal_transport::identity::{Credentials, NodeKey};
use shoal_types::{NodeId, object::NodeState};
use tokio::time;
use tracing::{info, warn};

use super::{error::InitError, state::Node};
use crate::{
    advertise::Addresses,
    member::{Member, MemberError},
    record::MemberRecord,
};

/// The Raft id of the first manager. Later managers choose theirs at random.
const FIRST_RAFT_ID: u64 = 1;
/// How long `swarm init` waits for the node to become ready for tasks.
const READY_TIMEOUT: Duration = Duration::from_secs(3);

impl Node {
    /// Creates a swarm with this node as its manager. `edit` sets the swarm's initial options.
    pub(crate) async fn init(
        &self,
        addresses: Addresses,
        edit: impl FnOnce(&mut InitOptions),
    ) -> Result<NodeId, InitError> {
        let _operation = self.operation.lock().await;
        if self.member().is_some() || self.is_locked() {
            return Err(InitError::AlreadyMember);
        }
        if self.parts.agent.is_in_memory() {
            return Err(MemberError::InMemory.into());
        }
        self.cancel_pending_join()?;
        // An interrupted init may have left files behind.
        self.parts.dirs.erase_swarm()?;
        let node = NodeId::from_random(rand::random());
        let created = self.create_swarm(node, addresses, edit).await;
        if created.is_err() {
            self.roll_back()?;
        }
        self.set_member(Some(created?));
        info!(node.id = %node, "swarm initialised");
        Ok(node)
    }

    async fn create_swarm(
        &self,
        node: NodeId,
        addresses: Addresses,
        edit: impl FnOnce(&mut InitOptions),
    ) -> Result<Arc<Member>, InitError> {
        let parts = &self.parts;
        let key = NodeKey::generate();
        let founding = Founding::new(node, &key.signing_request())?;
        let (mut advertised, mut credentials) = (None, None);
        if addresses.listen.is_some() {
            advertised = Some(addresses.resolve([])?.0);
            let root = founding.trust.root_certificate.clone();
            let issued = Credentials::new(key, founding.certificate.clone(), root);
            let issued = credentials.insert(issued.map_err(MemberError::from)?);
            parts.dirs.save_credentials(issued)?;
        }
        let record = MemberRecord::new(node, Some(FIRST_RAFT_ID), addresses, Vec::new());
        let member = Member::new(parts.clone(), record, credentials);
        let manager = member.resume_manager().await?;
        let mut options = InitOptions::new(&founding, parts.agent.description());
        edit(&mut options);
        match advertised {
            Some(addr) => {
                options.addr = addr.ip().to_string();
                options.manager_addr = addr.to_string();
            }
            None => "127.0.0.1".clone_into(&mut options.addr),
        }
        let initialised = async {
            manager.init(options).await?;
            member.sync_autolock().await?;
            Ok::<(), InitError>(parts.dirs.save_record(&member.record())?)
        };
        if let Err(error) = initialised.await {
            member.shutdown().await;
            parts.agent.leave().await;
            return Err(error);
        }
        wait_ready(&manager, node).await;
        Ok(member)
    }

    /// Restarts the swarm with this node as its only manager, after the quorum is permanently lost.
    pub(crate) async fn force_new_cluster(
        &self,
        addresses: Addresses,
    ) -> Result<NodeId, InitError> {
        let _operation = self.operation.lock().await;
        let member = self.member().ok_or(InitError::NoSwarm)?;
        let manager = member.force_new_cluster(addresses).await?;
        wait_ready(&manager, member.node()).await;
        Ok(member.node())
    }
}

/// Waits until tasks can be scheduled on the node and the swarm has stored the node's current address.
async fn wait_ready(manager: &Manager, node: NodeId) {
    let mut states = manager.control().watch();
    let ready = states.wait_for(|state| {
        state.node(&node).is_some_and(|node| {
            let addr = node.manager.as_ref().map(|manager| manager.addr.as_str());
            let is_current =
                addr.is_none_or(|addr| addr.is_empty() || addr.contains(&node.status.addr));
            node.status.state == NodeState::Ready && is_current
        })
    });
    if time::timeout(READY_TIMEOUT, ready).await.is_err() {
        warn!(node.id = %node, "timed out waiting for this node to become ready");
    }
}
