//! Recovery after the loss of the managers: `swarm init --force-new-cluster`, and a worker's move to the new managers.

use std::collections::VecDeque;

use shoal_manager::Manager;
use shoal_transport::{ca, cluster, token::JoinToken};
use shoal_types::wire::{JoinAnswer, ManagerPeer, Purpose};
use tokio::time;
use tracing::info;

use super::{
    connector::{PROBE_TIMEOUT, REQUEST_TIMEOUT, renew_request},
    error::MemberError,
    state::Member,
};
use crate::{
    address::{self, CLUSTER_PORT, DEFAULT_LISTEN},
    advertise::{self, Addresses},
    record::MemberRecord,
};

impl Member {
    /// Makes this node the only manager of the swarm, using its local copy of the state. Tasks keep running.
    pub(crate) async fn force_new_cluster(&self, given: Addresses) -> Result<Manager, MemberError> {
        let _transition = self.transition.lock().await;
        let record = self.record();
        let raft = record.raft().ok_or(MemberError::NoManager)?;
        let connector = self.connector.as_ref().ok_or(MemberError::Local)?;
        let addresses = with_previous(given, &record);
        let (advertised, data_addr) = addresses.resolve([])?;
        let managers = vec![ManagerPeer {
            node: record.node,
            addr: advertised.to_string(),
        }];
        connector.managers.set(managers.clone());
        connector.managers.prefer(None);
        self.update(|record| {
            *record = MemberRecord::new(record.node, record.raft, addresses, managers);
        })?;
        self.parts.agent.set_data_addr(Some(data_addr));
        self.close_manager().await;
        let manager = self.start_manager(self.open_manager(raft, true).await?);
        manager.take_over(&advertised.to_string()).await?;
        info!(%advertised, "this node is now the only manager of its swarm");
        Ok(manager)
    }

    /// Moves a worker whose managers are unreachable to other managers of the same swarm, and keeps its tasks. Returns
    /// `false` if the node is a manager, belongs to another swarm, or can still reach its managers.
    pub(crate) async fn switch_managers(
        &self,
        remotes: &[String],
        token: &JoinToken,
    ) -> Result<bool, MemberError> {
        let Some(connector) = &self.connector else {
            return Ok(false);
        };
        let credentials = connector.credentials();
        let is_pinned = |root: &&[u8]| ca::digest(root) == token.digest;
        let is_same_swarm = credentials.trusted_roots().iter().any(is_pinned);
        if !is_same_swarm || self.record().raft.is_some() {
            return Ok(false);
        }
        if let Ok(Ok(issued)) =
            time::timeout(PROBE_TIMEOUT, connector.request_certificate(None)).await
            && self.install_certificate(connector, issued).is_ok()
        {
            return Ok(false);
        }
        let mut result = Ok(false);
        let mut queue: VecDeque<String> = remotes.iter().cloned().collect();
        while let Some(addr) = queue.pop_front() {
            let (key, request) = renew_request();
            let answer = async {
                let stream = connector.tls.connect(&addr, None, Purpose::Renew).await?;
                Ok::<JoinAnswer, MemberError>(
                    cluster::ask(stream, &request, REQUEST_TIMEOUT).await?,
                )
            };
            match answer.await {
                Ok(JoinAnswer::Accepted(accepted)) => {
                    connector.managers.set(accepted.managers.clone());
                    connector.managers.prefer(None);
                    self.save_managers(&accepted.managers);
                    self.install_certificate(connector, (key, *accepted))?;
                    self.connect_agent(None);
                    info!(managers = ?remotes, "this node switched to other managers of its swarm");
                    return Ok(true);
                }
                Ok(JoinAnswer::Refused { reason }) => return Err(MemberError::Refused(reason)),
                Ok(JoinAnswer::Elsewhere { leader }) => {
                    // Only redirects from the given managers are followed.
                    let leader = leader.map(|leader| leader.addr);
                    queue.extend(
                        leader.filter(|to| remotes.contains(&addr) && !remotes.contains(to)),
                    );
                    result = Err(MemberError::NoLeader);
                }
                Err(error) => result = Err(error),
            }
        }
        result
    }
}

/// Uses the previous address for each one that was not given. It skips addresses that this machine does not have, which happens
/// if the data root was restored on another machine.
fn with_previous(given: Addresses, previous: &MemberRecord) -> Addresses {
    let is_local = |addr: &str| {
        let resolved = address::resolve("--advertise-addr", addr, CLUSTER_PORT, []);
        resolved.is_ok_and(|addr| advertise::is_local(addr.ip()))
    };
    let choose = |given: String, previous: &str| {
        if given.is_empty() && !previous.is_empty() && is_local(previous) {
            previous.to_owned()
        } else {
            given
        }
    };
    // Clients always send a listen address, so treat the default address as unset.
    let is_default = given.listen == Some(DEFAULT_LISTEN);
    let listen = previous.listen;
    let listen = listen.filter(|addr| is_default && advertise::is_local(addr.ip()));
    Addresses {
        listen: listen.or(given.listen),
        advertise: choose(given.advertise, &previous.advertise),
        data_path: choose(given.data_path, &previous.data_path),
    }
}
