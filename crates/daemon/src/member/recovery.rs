//! Recovery that keeps a node's tasks: `swarm init --force-new-cluster`, and a repeated `swarm join`.

use std::collections::VecDeque;

use shoal_manager::Manager;
use shoal_transport::{
    ca, clock,
    cluster::{self, ConnectError},
    token::JoinToken,
};
use shoal_types::{
    spec::Availability,
    wire::{JoinAnswer, JoinRequest, ManagerPeer, Purpose, RenewRequest},
};
use tokio::time;
use tracing::info;

use super::{
    connector::{Connector, PROBE_TIMEOUT, REQUEST_TIMEOUT, renew_request},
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

    /// Handles `swarm join` on a member, which keeps its identity and its tasks. The node replaces
    /// an address that it has lost, an invalid certificate, and managers that it cannot reach.
    /// Returns `false` if there is nothing to repair, or the token is for another swarm.
    pub(crate) async fn rejoin(
        &self,
        given: Addresses,
        remotes: &[String],
        token: &JoinToken,
    ) -> Result<bool, MemberError> {
        let Some(connector) = &self.connector else {
            return Ok(false);
        };
        let credentials = connector.credentials();
        let is_pinned = |root: &&[u8]| ca::digest(root) == token.digest;
        if !credentials.trusted_roots().iter().any(is_pinned) {
            return Ok(false);
        }

        let addresses = replace_lost(given, &self.record());
        if let Some(addresses) = &addresses {
            addresses.resolve(remotes.iter().map(String::as_str))?;
        }
        let has_switched =
            self.record().raft.is_none() && self.switch_managers(connector, remotes, token).await?;

        // The reconciler reports the new addresses to the leader.
        let Some(addresses) = addresses else {
            return Ok(has_switched);
        };
        self.update(|record| {
            *record =
                MemberRecord::new(record.node, record.raft, addresses, record.managers.clone());
        })?;
        info!("changed this node's advertised address");
        Ok(true)
    }

    /// Requests a certificate from the manager at `addr`. The token is needed only if the manager
    /// refuses the dates of the current certificate.
    async fn renew_with(
        &self,
        connector: &Connector,
        addr: &str,
        request: RenewRequest,
        token: &JoinToken,
    ) -> Result<JoinAnswer, MemberError> {
        let stream = match connector.tls.connect(addr, None, Purpose::Renew).await {
            Ok(stream) => return Ok(cluster::ask(stream, &request, REQUEST_TIMEOUT).await?),
            Err(ConnectError::ClockThere { .. }) => {
                connector.tls.connect(addr, None, Purpose::Join).await?
            }
            Err(error) => return Err(error.into()),
        };
        let request = JoinRequest {
            secret: token.secret,
            node: self.node(),
            signing_request: request.signing_request,
            availability: Availability::Active,
            description: self.parts.agent.description(),
            now: clock::now(),
        };
        Ok(cluster::ask(stream, &request, REQUEST_TIMEOUT).await?)
    }

    /// Connects a worker to the managers at `remotes`. Returns `false` if its managers accept it.
    async fn switch_managers(
        &self,
        connector: &Connector,
        remotes: &[String],
        token: &JoinToken,
    ) -> Result<bool, MemberError> {
        if self.certificate_problem().is_none()
            && let Ok(Ok(issued)) =
                time::timeout(PROBE_TIMEOUT, connector.request_certificate(None)).await
            && self.install_certificate(connector, issued).is_ok()
        {
            return Ok(false);
        }
        let mut result = Ok(false);
        let mut queue: VecDeque<String> = remotes.iter().cloned().collect();
        while let Some(addr) = queue.pop_front() {
            let (key, request) = renew_request();
            match self.renew_with(connector, &addr, request, token).await {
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

/// Returns the node's new addresses, if the machine lacks one of the previous ones.
fn replace_lost(given: Addresses, previous: &MemberRecord) -> Option<Addresses> {
    let is_missing = |addr: &str| {
        let resolved = address::resolve("--advertise-addr", addr, CLUSTER_PORT, []);
        !addr.is_empty() && !resolved.is_ok_and(|addr| advertise::is_local(addr.ip()))
    };
    // A missing address may be behind NAT, so only an explicit flag replaces it.
    let replaces = |new: &str, old: &str| !new.is_empty() && new != old && is_missing(old);
    if !replaces(&given.advertise, &previous.advertise)
        && !replaces(&given.data_path, &previous.data_path)
    {
        return None;
    }

    let choose = |new: String, old: &str| if new.is_empty() { old.to_owned() } else { new };
    let listen = previous
        .listen
        .filter(|addr| advertise::is_local(addr.ip()));
    let advertise = choose(given.advertise, &previous.advertise);
    let follows = previous.data_path == previous.advertise;
    let data_path = choose(
        given.data_path,
        if follows {
            &advertise
        } else {
            &previous.data_path
        },
    );
    Some(Addresses {
        listen: listen.or(given.listen),
        advertise,
        data_path,
    })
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
