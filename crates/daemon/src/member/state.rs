//! This node's part in a swarm: its agent's way to the managers, its certificate, and its manager half
//! while it is one.
//!
//! One loop keeps certificate and manager half equal to the role that the managers say the node has. It
//! looks at everything anew each time, so nothing depends on having seen a change.

mod error;
mod half;
mod links;
mod lock;
mod role;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use parking_lot::RwLock;
use shoal_manager::{Leader, Manager};
use shoal_node_agent::Agent;
use shoal_transport::{
    cluster,
    dial::Dialer,
    identity::{Credentials, NodeKey},
    stream::Stream,
};
use shoal_types::{
    NodeId, Timestamp,
    spec::Role,
    wire::{
        Accepted, Farewell, JoinAnswer, ManagerPeer, MemberAnswer, MemberRequest, Purpose,
        RenewRequest,
    },
};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{self, Instant},
};
use tracing::{Instrument, info, info_span, warn};

pub(crate) use self::error::MemberError;
use self::{error::is_disk_full, half::Half, links::Links};
use super::{
    address::{AddressError, CLUSTER_PORT},
    home::{Home, Membership},
};
/// One question to a manager, with its answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(30);
/// Before another try of what a manager did not do.
const RETRY: Duration = Duration::from_secs(2);
/// A place in the group of managers that is being taken shows in the state within less.
const UNLISTED: Duration = Duration::from_secs(20);
/// A manager that answers does so within this; one that has moved away is not waited for any longer.
const KNOCK_TIMEOUT: Duration = Duration::from_secs(2);
/// A leader that has not taken a node's leave by then finds out by itself: the daemon does not wait for it to end.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);
/// Each manager that does not lead names one that is better informed.
const HOPS: usize = 3;
/// How often the node's own address is looked at. The agents of a leader that has another one must hear of it before
/// they count as lost.
const LOOK: Duration = Duration::from_secs(2);
/// A leader is looked for this long by a request that needs one.
const LEADER_PATIENCE: Duration = Duration::from_millis(500);

/// Where the cluster port listens unless told otherwise, as dockerd's.
pub(crate) const ANY: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), CLUSTER_PORT);

/// Called with the streams of other managers that pass on requests to the API.
pub(crate) type ServeApi = Arc<dyn Fn(Stream) + Send + Sync>;

/// What a member is made with.
#[derive(Clone)]
pub(crate) struct Parts {
    pub(crate) home: Arc<Home>,
    pub(crate) agent: Agent,
    pub(crate) serve_api: ServeApi,
    /// Why the manager half cannot go on, once it cannot.
    pub(crate) failed: watch::Sender<Option<String>>,
}

/// A node that takes part.
pub(crate) struct Member {
    parts: Parts,
    membership: RwLock<Membership>,
    /// `None` in local mode.
    pub(crate) links: Option<Links>,
    half: RwLock<Option<Half>>,
    /// The half is open, but no leader has confirmed its place in the Raft group yet.
    awaits_place: AtomicBool,
    /// Held while the half is opened or closed: who finds it closed by another would open it too.
    changing: tokio::sync::Mutex<()>,
    keeping: parking_lot::Mutex<Option<JoinHandle<()>>>,
}

impl Member {
    /// Takes part as the home remembers. The manager half, if there is one, runs when this returns.
    pub(crate) async fn start(
        parts: Parts,
        membership: Membership,
        credentials: Option<Credentials>,
    ) -> Result<Arc<Self>, MemberError> {
        let member = Self::new(parts, membership, credentials);
        let Some(raft) = member.membership().raft() else {
            member.connect_agent(None);
            return Ok(member);
        };
        match member.resume(raft).await {
            // An address may be missing for now, or for good on another machine: a person can say another one.
            // With a full disk the API is needed all the more: to make room.
            Err(error)
                if matches!(error, MemberError::Twin { .. } | MemberError::Listen { .. })
                    || is_disk_full(&error) =>
            {
                let why = super::translate::chain(&error);
                warn!(error = why, "not started");
                member.parts.agent.stand_aside(why);
            }
            other => other?,
        }
        Ok(member)
    }

    /// The first manager of a new swarm. There is nothing to stand aside for: whatever keeps it from working is an error.
    pub(crate) async fn found(
        parts: Parts,
        membership: Membership,
        credentials: Option<Credentials>,
    ) -> Result<(Arc<Self>, Manager), MemberError> {
        let raft = membership.raft().ok_or(MemberError::NoManager)?;
        let member = Self::new(parts, membership, credentials);
        member.resume(raft).await?;
        let manager = member.manager().ok_or(MemberError::NoManager)?;
        Ok((member, manager))
    }

    fn new(parts: Parts, membership: Membership, credentials: Option<Credentials>) -> Arc<Self> {
        let member = Arc::new(Self {
            links: credentials.map(Links::new),
            parts,
            membership: RwLock::new(membership),
            half: RwLock::new(None),
            awaits_place: AtomicBool::new(false),
            changing: tokio::sync::Mutex::default(),
            keeping: parking_lot::Mutex::default(),
        });
        let membership = member.membership();
        if let Some(links) = &member.links {
            let mut managers = member.parts.agent.assignments().managers.clone();
            managers.extend(membership.managers.iter().cloned());
            links.managers.set(managers);
            member.parts.agent.set_data_addr(member.data_addr().ok());
        }
        member
    }

    /// Keeps certificate, role and address as they should be, from now on.
    pub(crate) fn keep(self: &Arc<Self>) {
        let keeper = self.clone();
        let span = info_span!("member", node.id = %self.membership().node);
        let keeping = tokio::spawn(async move { keeper.run().await }.instrument(span));
        *self.keeping.lock() = Some(keeping);
    }

    pub(crate) fn membership(&self) -> Membership {
        self.membership.read().clone()
    }

    pub(crate) fn manager(&self) -> Option<Manager> {
        self.half.read().as_ref().map(|half| half.manager.clone())
    }

    /// Whether this manager leads, as far as it knows.
    pub(crate) fn leads(&self) -> bool {
        self.manager()
            .is_some_and(|manager| manager.leader() == Leader::Here)
    }

    /// Which managers do not answer, when they are too many for a leader to be elected, and what to do.
    pub(crate) fn no_quorum(&self) -> Option<String> {
        let lost = self.manager()?.no_quorum()?;
        Some(lost.to_string())
    }

    /// A stream to the API of the manager that leads; `None` when that is this one.
    pub(crate) async fn leader_api(&self) -> Result<Option<Stream>, MemberError> {
        let manager = self.manager().ok_or(MemberError::NoLeader)?;
        let known = manager.wait_leader(LEADER_PATIENCE).await;
        match &known {
            Leader::Here => Ok(None),
            Leader::At(leader) => {
                let links = self.links.as_ref().ok_or(MemberError::NoLeader)?;
                let connect = links
                    .tls
                    .connect(&leader.addr, Some(leader.node), Purpose::Api);
                // Whichever ends first, nothing was asked yet.
                tokio::select! {
                    stream = connect => Ok(Some(stream?)),
                    // A host that is gone does not even refuse.
                    () = manager.no_longer(&known) => Err(MemberError::NoLeader),
                }
            }
            Leader::Unknown => Err(MemberError::NoLeader),
        }
    }

    /// The address that other nodes see this one at.
    pub(crate) fn advertised(&self) -> Result<SocketAddr, AddressError> {
        self.membership().advertised()
    }

    fn data_addr(&self) -> Result<IpAddr, AddressError> {
        self.membership().data_addr()
    }

    fn connect_agent(&self, local: Option<Dialer>) {
        let node = self.membership().node;
        let dialer = match (local, &self.links) {
            (Some(local), Some(links)) => Dialer::both(local, links.dialer.clone()),
            (Some(local), None) => local,
            (None, Some(links)) => links.dialer.clone(),
            (None, None) => return,
        };
        let serve = self.parts.serve_api.clone();
        self.parts.agent.join(node, dialer, serve);
    }

    async fn run(&self) {
        let Some(links) = &self.links else {
            return self.keep_locked().await;
        };
        let mut assignments = self.parts.agent.watch_assignments();
        let mut renew_at = links.credentials().renew_at(&mut rand::rng());
        // What the saved set says may be old; a role is believed when a manager has said it.
        assignments.mark_unchanged();
        let mut role: Option<Role> = None;
        let mut unlisted: Option<Instant> = None;
        loop {
            let mut retry = false;
            // A manager that the others do not count for this long is of a group that is no more, and one that they do not know
            // was removed.
            if self.awaits_place() {
                unlisted = None;
            }
            let is_gone = match unlisted {
                Some(since) if since.elapsed() < LOOK / 2 => false,
                Some(since) if since.elapsed() < UNLISTED => {
                    let asked = time::timeout(KNOCK_TIMEOUT, self.role_by_leader(links)).await;
                    matches!(asked, Ok(Err(MemberError::Refused(_))))
                }
                Some(_) => true,
                None => false,
            };
            if is_gone {
                unlisted = None;
                warn!(
                    "the managers do not know this one any more; it asks for a new place among them"
                );
                let _changing = self.changing.lock().await;
                self.close_half().await;
                if let Err(error) = self.update(|membership| membership.raft = None) {
                    let error = super::translate::chain(&error);
                    warn!(error, "the old place is still remembered");
                }
            }
            if let Err(error) = self.step(links, role, &mut renew_at).await {
                retry = true;
                warn!(
                    error = super::translate::chain(&error),
                    "this node is not yet as the swarm wants it; trying again"
                );
            }
            let pause = if retry { RETRY } else { LOOK };
            // Both only observe.
            tokio::select! {
                changed = assignments.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let set = assignments.borrow_and_update().clone();
                    if let Some(set) = set {
                        self.remember_managers(&set.managers);
                        let node = self.node();
                        let listed = set.managers.iter().any(|manager| manager.node == node);
                        role = Some(role_to_take(set.role, listed));
                        if listed || self.manager().is_none() {
                            unlisted = None;
                        } else {
                            unlisted.get_or_insert_with(Instant::now);
                        }
                    }
                }
                () = self.lock_differs() => {}
                () = time::sleep(pause) => {}
            }
        }
    }

    /// All there is to keep in local mode.
    async fn keep_locked(&self) {
        loop {
            if let Err(error) = self.keep_lock().await {
                let error = super::translate::chain(&error);
                warn!(
                    error,
                    "the swarm's keys are not locked as it wants; trying again"
                );
                time::sleep(RETRY).await;
            }
            self.lock_differs().await;
        }
    }

    async fn step(
        &self,
        links: &Links,
        role: Option<Role>,
        renew_at: &mut Timestamp,
    ) -> Result<(), MemberError> {
        if let Ok(addr) = self.data_addr() {
            self.parts.agent.set_data_addr(Some(addr));
        }
        let credentials = links.credentials();
        let has = credentials.identity().role;
        if role.is_some_and(|role| role != has) || now() >= *renew_at {
            self.renew(links).await?;
            *renew_at = links.credentials().renew_at(&mut rand::rng());
        }
        self.keep_lock().await?;
        let changing = self.changing.lock().await;
        match (links.credentials().identity().role, self.manager()) {
            (Role::Manager, None) => match self.membership().raft() {
                // What it has of the swarm's state may be the last there is.
                Some(raft) => self.resume(raft).await,
                None => self.become_manager().await,
            },
            (Role::Worker, Some(_)) => self.become_worker().await,
            (Role::Manager, Some(_)) if self.awaits_place() => {
                drop(changing);
                self.ask_again(links).await
            }
            (Role::Manager, Some(manager)) => {
                drop(changing);
                self.tell_address(links, &manager).await
            }
            (Role::Worker, None) => Ok(()),
        }
    }

    async fn renew(&self, links: &Links) -> Result<(), MemberError> {
        let key = NodeKey::generate();
        let request = RenewRequest {
            signing_request: key.signing_request(),
        };
        let elsewhere = |answer: &JoinAnswer| match answer {
            JoinAnswer::Elsewhere { leader } => Some(leader.clone()),
            _ => None,
        };
        match links.ask(Purpose::Renew, &request, elsewhere).await? {
            JoinAnswer::Accepted(accepted) => self.take_certificate(links, key, *accepted),
            JoinAnswer::Refused { reason } => Err(MemberError::Refused(reason)),
            JoinAnswer::Elsewhere { .. } => Err(MemberError::NoLeader),
        }
    }

    fn take_certificate(
        &self,
        links: &Links,
        key: NodeKey,
        accepted: Accepted,
    ) -> Result<(), MemberError> {
        let credentials = Credentials::new(key, accepted.certificate, accepted.root_certificate)?;
        self.parts.home.save_credentials(&credentials)?;
        info!(
            role = credentials.identity().role.as_str(),
            "the node has a new certificate"
        );
        links.credentials.send_replace(credentials);
        Ok(())
    }

    /// Leaves the group of managers, so that the others need not wait for this one.
    pub(crate) async fn say_goodbye(&self) -> Result<(), MemberError> {
        match &self.links {
            Some(links) if self.manager().is_some() => links.ask_member(MemberRequest::Leave).await,
            _ => Ok(()),
        }
    }

    /// Whether another node leads, or will lead, that waits for this one when it is silent.
    pub(crate) fn is_missed(&self) -> bool {
        self.links.is_some() && self.manager().is_none_or(|manager| manager.has_others())
    }

    /// Tells the leader why this node is about to fall silent. A leader that does not hear of it finds out, as it does when
    /// a machine fails.
    pub(crate) async fn say_farewell(&self, farewell: Farewell) {
        let Some(links) = self.links.as_ref().filter(|_| self.is_missed()) else {
            return;
        };
        let manager = self.manager();
        let saying = async {
            let mut answer = match manager {
                Some(manager) => manager.answer_farewell(farewell).await,
                None => MemberAnswer::Elsewhere { leader: None },
            };
            for _ in 0..HOPS {
                let MemberAnswer::Elsewhere { leader } = answer else {
                    break;
                };
                if leader.is_some() {
                    links.managers.prefer(leader);
                }
                let stream = links.dialer.dial_for(Purpose::Farewell).await?;
                answer = cluster::ask(stream, &farewell, FAREWELL_TIMEOUT).await?;
            }
            match answer {
                MemberAnswer::Done => Ok(()),
                MemberAnswer::Refused { reason } => Err(MemberError::Refused(reason)),
                MemberAnswer::Elsewhere { .. } => Err(MemberError::NoLeader),
            }
        };
        let said = time::timeout(FAREWELL_TIMEOUT, saying).await;
        if let Err(error) = said.unwrap_or(Err(MemberError::NoLeader)) {
            let error = super::translate::chain(&error);
            info!(error, "the leader was not told that this node ends");
        }
    }

    fn remember_managers(&self, managers: &[ManagerPeer]) {
        if managers.is_empty() || self.membership.read().managers == managers {
            return;
        }
        if let Err(error) = self.update(|membership| membership.managers = managers.to_vec()) {
            warn!(
                error = super::translate::chain(&error),
                "managers not remembered"
            );
        }
    }

    fn update(&self, edit: impl FnOnce(&mut Membership)) -> Result<(), MemberError> {
        let mut membership = self.membership.write();
        let mut next = membership.clone();
        edit(&mut next);
        if next != *membership {
            self.parts.home.remember(&next)?;
            *membership = next;
        }
        Ok(())
    }

    /// Ends this node's part; containers and networks go on.
    pub(crate) async fn shutdown(&self) {
        let keeping = self.keeping.lock().take();
        if let Some(keeping) = keeping {
            keeping.abort();
            // An abort is the expected end.
            let _ = keeping.await;
        }
        let half = self.half.write().take();
        if let Some(half) = half {
            half.shutdown().await;
        }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.membership().node
    }
}

/// A demoted manager remains one until the leader has taken it out of the Raft group, which may need its
/// vote for that.
fn role_to_take(role: Role, listed: bool) -> Role {
    if listed { Role::Manager } else { role }
}

fn now() -> Timestamp {
    super::translate::from_jiff(jiff::Timestamp::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_demoted_manager_serves_until_the_others_can_do_without_it() {
        assert_eq!(role_to_take(Role::Worker, true), Role::Manager);
        assert_eq!(role_to_take(Role::Worker, false), Role::Worker);
        assert_eq!(role_to_take(Role::Manager, false), Role::Manager);
    }
}
