//! How a node becomes a manager, a worker, or the only manager of its swarm.

use std::{collections::VecDeque, sync::atomic::Ordering, time::Duration};

use shoal_manager::Manager;
use shoal_transport::{backoff::Backoff, ca, cluster, identity::NodeKey, token::JoinToken};
use shoal_types::{
    RaftId,
    spec::Role,
    wire::{JoinAnswer, ManagerPeer, MemberAnswer, MemberRequest, Purpose, RenewRequest},
};
use tokio::time::{self, Instant};
use tracing::{info, warn};

use super::{
    ANY, ASK_TIMEOUT, KNOCK_TIMEOUT, Member, RETRY, error::MemberError, half::Half, links::Links,
};
use crate::{
    address::{self, CLUSTER_PORT},
    home::Membership,
    place::{self, Place},
    translate,
};

/// How often a new manager asks again for its place when the answer was lost.
const ADD_AGAIN: u32 = 3;
/// The withdrawal of a failed join is retried for this long, with pauses of up to [`WITHDRAW_PAUSE`].
const WITHDRAW_TIMEOUT: Duration = Duration::from_hours(1);
const WITHDRAW_PAUSE: Duration = Duration::from_secs(30);
/// A leader refuses a withdrawal during another membership change, but also when it has forgotten the node already.
const WITHDRAW_REFUSALS: u32 = 5;
/// The others take a demoted manager out of their group, and it gets a worker's certificate, within this.
const DEMOTION: Duration = Duration::from_secs(10);
const DEMOTION_PAUSE: Duration = Duration::from_millis(50);
const DEMOTION_QUESTIONS: u32 = 3;

/// A manager half that got no place in the group, and why.
struct Refused {
    half: Half,
    error: MemberError,
}

impl Member {
    /// Opens the manager half and asks for its place in the group. Without one the half is closed again.
    pub(crate) async fn become_manager(&self) -> Result<(), MemberError> {
        match self.ask_for_place().await? {
            Ok(()) => Ok(()),
            Err(refused) => self.close_refused(refused).await,
        }
    }

    /// The same for a node that joins. If it is refused, the other managers forget it.
    pub(crate) async fn join_managers(&self) -> Result<(), MemberError> {
        let asked = self.ask_for_place().await;
        if !matches!(asked, Ok(Ok(()))) {
            // While the half is still there: the group may need its vote to do without it.
            self.withdraw().await;
        }
        match asked? {
            Ok(()) => Ok(()),
            Err(refused) => self.close_refused(refused).await,
        }
    }

    /// Asks the managers to forget this node. If they do not, the request is repeated in the background.
    async fn withdraw(&self) {
        let Some(links) = self.links.clone() else {
            return;
        };
        let Err(mut error) = links.ask_member(MemberRequest::Leave).await else {
            return;
        };
        let node = self.node();
        tokio::spawn(async move {
            let mut backoff = Backoff::new(RETRY, WITHDRAW_PAUSE);
            let deadline = Instant::now() + WITHDRAW_TIMEOUT;
            let mut refusals = 0;
            loop {
                refusals += u32::from(!error.is_unanswered());
                let reason = translate::chain(&error);
                if refusals >= WITHDRAW_REFUSALS || Instant::now() >= deadline {
                    warn!(node.id = %node, error = reason, "failed to withdraw the join; if the swarm lists this node, remove it with \"node rm\"");
                    return;
                }
                warn!(node.id = %node, error = reason, "failed to withdraw the join; retrying");
                let pause = backoff.next(&mut rand::rng());
                time::sleep(pause).await;
                match links.ask_member(MemberRequest::Leave).await {
                    Ok(()) => return,
                    Err(next) => error = next,
                }
            }
        });
    }

    /// Whether this manager's request to join the Raft group is still unanswered.
    pub(crate) fn awaits_place(&self) -> bool {
        self.awaits_place.load(Ordering::Relaxed)
    }

    /// Repeats the unanswered request to join the Raft group.
    pub(super) async fn ask_again(&self, links: &Links) -> Result<(), MemberError> {
        let raft = self.membership().raft().ok_or(MemberError::NoManager)?;
        let addr = self.advertised()?.to_string();
        links.ask_member(MemberRequest::Add { raft, addr }).await?;
        self.awaits_place.store(false, Ordering::Relaxed);
        info!(%raft, "this node is a manager");
        Ok(())
    }

    async fn close_refused(&self, refused: Refused) -> Result<(), MemberError> {
        refused.half.shutdown().await;
        self.update(|membership| membership.raft = None)?;
        self.parts.home.forget_raft()?;
        Err(refused.error)
    }

    async fn ask_for_place(&self) -> Result<Result<(), Refused>, MemberError> {
        let links = self.links.as_ref().ok_or(MemberError::NoLeader)?;
        if self.parts.agent.is_in_memory() {
            return Err(MemberError::InMemory);
        }
        let advertised = self.advertised()?;
        let home = &self.parts.home;
        // Whatever an earlier term as a manager left belongs to another member.
        home.forget_raft()?;
        let raft = RaftId(rand::random_range(2..=u64::MAX >> 1));
        let half = self.open_half(raft, false).await?;
        // From here on a state that is missing is a lost one.
        if let Err(error) = self.update(|membership| membership.raft = Some(raft.0)) {
            half.shutdown().await;
            return Err(error);
        }
        let add = || {
            links.ask_member(MemberRequest::Add {
                raft,
                addr: advertised.to_string(),
            })
        };
        let mut added = add().await;
        // Without an answer this member may have a vote already, and its state must stay. The same question does no harm.
        for _ in 0..ADD_AGAIN {
            if !matches!(added, Err(MemberError::Ask(_))) {
                break;
            }
            added = add().await;
        }
        match added {
            Ok(()) => {
                self.take_half(half);
                info!(%raft, %advertised, "this node is a manager");
                Ok(Ok(()))
            }
            // The group may count on this member's vote already, so the half stays open until a leader answers.
            Err(error) if error.is_unanswered() => {
                let error = translate::chain(&error);
                warn!(error, "failed to join the group of managers; retrying");
                self.take_half(half);
                self.awaits_place.store(true, Ordering::Relaxed);
                Ok(Ok(()))
            }
            Err(error) => Ok(Err(Refused { half, error })),
        }
    }

    /// Goes on as the only manager of the swarm, with the state that this node has. Tasks go on.
    pub(crate) async fn take_over(&self, place: Place) -> Result<(), MemberError> {
        let _changing = self.changing.lock().await;
        let membership = self.membership();
        let raft = membership.raft().ok_or(MemberError::NoManager)?;
        let links = self.links.as_ref().ok_or(MemberError::Local)?;
        let place = succeed(&membership, place);
        let (advertised, data_addr) = place.resolve([])?;
        // The others are of the old group, and perhaps gone.
        let managers = vec![ManagerPeer {
            node: membership.node,
            addr: advertised.to_string(),
        }];
        links.managers.set(managers.clone());
        links.managers.prefer(None);
        self.update(|membership| {
            membership.listen = place.listen;
            membership.advertise = place.advertise;
            membership.data_path = place.data_path;
            membership.managers = managers;
        })?;
        self.parts.agent.set_data_addr(Some(data_addr));
        let half = self.half.write().take();
        if let Some(half) = half {
            half.shutdown().await;
        }
        let half = self.open_half(raft, true).await?;
        self.awaits_place.store(false, Ordering::Relaxed);
        let manager = half.manager.clone();
        self.take_half(half);
        manager.take_over(&advertised.to_string()).await?;
        info!(%advertised, "this node is the only manager of its swarm now");
        Ok(())
    }

    /// For a worker whose managers are gone for good: goes on with those of the same swarm that are at `remotes`, and keeps
    /// what it runs. `None` when it is no such node.
    pub(crate) async fn find_managers(
        &self,
        remotes: &[String],
        token: &JoinToken,
    ) -> Result<Option<Role>, MemberError> {
        let Some(links) = &self.links else {
            return Ok(None);
        };
        let is_ours = ca::digest(links.credentials().root_certificate()) == token.digest;
        if !is_ours || self.membership().raft.is_some() {
            return Ok(None);
        }
        if let Ok(Ok(())) = time::timeout(KNOCK_TIMEOUT, self.renew(links)).await {
            return Ok(None);
        }
        let mut failed = None;
        let mut open: VecDeque<String> = remotes.iter().cloned().collect();
        while let Some(addr) = open.pop_front() {
            let key = NodeKey::generate();
            let request = RenewRequest {
                signing_request: key.signing_request(),
            };
            let asked = async {
                let stream = links.tls.connect(&addr, None, Purpose::Renew).await?;
                let answer = cluster::ask(stream, &request, ASK_TIMEOUT).await?;
                Ok::<JoinAnswer, MemberError>(answer)
            };
            match asked.await {
                Ok(JoinAnswer::Accepted(accepted)) => {
                    links.managers.set(accepted.managers.clone());
                    links.managers.prefer(None);
                    self.remember_managers(&accepted.managers);
                    let role = accepted.role;
                    self.take_certificate(links, key, *accepted)?;
                    self.connect_agent(None);
                    info!(managers = ?remotes, "this node goes on with other managers of its swarm");
                    return Ok(Some(role));
                }
                Ok(JoinAnswer::Refused { reason }) => return Err(MemberError::Refused(reason)),
                Ok(JoinAnswer::Elsewhere { leader }) => {
                    // One step only: those that were named may lead on to the leader.
                    let leader = leader.filter(|leader| {
                        remotes.contains(&addr) && !remotes.contains(&leader.addr)
                    });
                    open.extend(leader.map(|leader| leader.addr));
                    failed = Some(MemberError::NoLeader);
                }
                Err(error) => failed = Some(error),
            }
        }
        failed.map_or(Ok(None), Err)
    }

    pub(super) async fn become_worker(&self) -> Result<(), MemberError> {
        self.close_half().await;
        self.awaits_place.store(false, Ordering::Relaxed);
        let home = &self.parts.home;
        // First: a worker must never wait for a key.
        let credentials = self.links.as_ref().map(Links::credentials);
        home.lock_with(None, credentials.as_ref())?;
        self.update(|membership| membership.raft = None)?;
        home.forget_raft()?;
        info!("this node is a worker");
        Ok(())
    }

    /// Tells the leader when this manager is reached elsewhere than the others think.
    pub(super) async fn tell_address(
        &self,
        links: &Links,
        manager: &Manager,
    ) -> Result<(), MemberError> {
        let Ok(advertised) = self.advertised() else {
            return Ok(());
        };
        let state = manager.control().local_state();
        let node = self.membership().node;
        let known = state.node(&node).and_then(|node| node.manager.clone());
        let Some(known) = known.filter(|known| known.addr != advertised.to_string()) else {
            return Ok(());
        };
        let request = MemberRequest::Move {
            raft: known.raft,
            addr: advertised.to_string(),
        };
        match manager.answer_member(request.clone()).await {
            MemberAnswer::Done => Ok(()),
            MemberAnswer::Refused { reason } => Err(MemberError::Refused(reason)),
            MemberAnswer::Elsewhere { .. } => links.ask_member(request).await,
        }
    }

    /// A manager that was demoted a moment ago becomes a worker any time now: returns when it has, or does not.
    pub(crate) async fn wait_demoted(&self) {
        let Some(links) = self.links.as_ref().filter(|_| self.manager().is_some()) else {
            return;
        };
        // Its own state may never hear of it: the others leave it out of their group for the same reason.
        // A group that has just changed may have no leader for a moment.
        for left in (0..DEMOTION_QUESTIONS).rev() {
            match time::timeout(KNOCK_TIMEOUT, self.role_by_leader(links)).await {
                Ok(Ok(Role::Worker)) => break,
                Ok(Ok(Role::Manager)) => return,
                _ if left == 0 || self.manager().is_none() => return,
                _ => time::sleep(10 * DEMOTION_PAUSE).await,
            }
        }
        let end = Instant::now() + DEMOTION;
        while self.manager().is_some() && Instant::now() < end {
            time::sleep(DEMOTION_PAUSE).await;
        }
    }

    /// The role that the leader says this node has, as in a certificate that it would give it.
    pub(super) async fn role_by_leader(&self, links: &Links) -> Result<Role, MemberError> {
        let request = RenewRequest {
            signing_request: NodeKey::generate().signing_request(),
        };
        let elsewhere = |answer: &JoinAnswer| match answer {
            JoinAnswer::Elsewhere { leader } => Some(leader.clone()),
            _ => None,
        };
        match links.ask(Purpose::Renew, &request, elsewhere).await? {
            JoinAnswer::Accepted(accepted) => Ok(accepted.role),
            JoinAnswer::Refused { reason } => Err(MemberError::Refused(reason)),
            JoinAnswer::Elsewhere { .. } => Err(MemberError::NoLeader),
        }
    }
}

/// Where a manager is reached that goes on alone, perhaps as a copy on another machine: at `place` where that says something,
/// else where it was, if this machine has that address.
fn succeed(before: &Membership, place: Place) -> Place {
    let is_here = |addr: &str| {
        let resolved = address::resolve("--advertise-addr", addr, CLUSTER_PORT, []);
        resolved.is_ok_and(|addr| place::is_own(addr.ip()))
    };
    let choose = |said: String, before: &str| {
        if said.is_empty() && !before.is_empty() && is_here(before) {
            before.to_owned()
        } else {
            said
        }
    };
    // The command line has a default.
    let is_default = place.listen == Some(ANY);
    let listened = before
        .listen
        .filter(|addr| is_default && place::is_own(addr.ip()));
    Place {
        listen: listened.or(place.listen),
        advertise: choose(place.advertise, &before.advertise),
        data_path: choose(place.data_path, &before.data_path),
    }
}
