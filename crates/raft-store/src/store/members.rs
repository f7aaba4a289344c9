//! Raft group membership.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::BoxFuture;
use openraft::{
    ChangeMembers,
    async_runtime::WatchReceiver,
    errors::{ClientWriteError, Fatal, InitializeError, RaftError},
    impls::BasicNode,
};
use shoal_types::RaftId;

use super::{
    alone::new_group,
    error::{BootstrapError, MembershipError, StorageError},
    handle::Store,
    health::{may_agree, may_lose},
    leadership::{Leadership, finish, is_joint_consensus},
    propose::RETRY,
};
use crate::raft::TypeConfig;

/// The number of entries that a learner may lag and still be promoted. Under load, it always lags a little.
const CAUGHT_UP: u64 = 500;
/// The timeout for a learner that responds but makes no progress, for example because its disk is full. Even the
/// largest snapshot transfers faster.
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_mins(10);

/// One member of the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub id: RaftId,
    /// The member's address, or empty if it was never set.
    pub addr: String,
    /// Whether the member counts towards the quorum. A non-voter is still catching up.
    pub voter: bool,
}

impl Store {
    /// Creates a group with this member as its only voter, and waits until it is the leader. If the member already has a
    /// group, this changes nothing, but still waits for leadership if it is the only voter.
    pub fn bootstrap(&self) -> BoxFuture<'_, Result<(), BootstrapError>> {
        Box::pin(async move {
            if self.0.wal.marks().group.is_none() {
                // Store the group number first, so that no entry exists without it.
                let joined = self.join_group(new_group()).await;
                joined.map_err(|error| BootstrapError::Storage(StorageError::Log(error)))?;
            }
            let stopped = |fatal| {
                let storage = self.fatal(&fatal);
                storage.map_or(BootstrapError::Stopped, BootstrapError::Storage)
            };
            let members = BTreeMap::from([(self.0.id.0, BasicNode::default())]);
            match self.0.raft.initialize(members).await {
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
                Err(RaftError::APIError(
                    InitializeError::NotInMembers(_) | InitializeError::InvalidMembership(_),
                )) => {
                    unreachable!("this member is the only voter")
                }
                Err(RaftError::Fatal(fatal)) => return Err(stopped(fatal)),
            }
            if !self.is_alone().await.map_err(stopped)? {
                return Ok(());
            }
            let mut leadership = self.leadership();
            let leads = leadership.wait_for(|now| now.is_leader());
            match tokio::time::timeout(self.0.tuning.propose_timeout, leads).await {
                Ok(Ok(_leads)) => Ok(()),
                Ok(Err(_closed)) => Err(BootstrapError::Stopped),
                Err(_elapsed) => Err(match self.0.wal.failure() {
                    Some(error) => BootstrapError::Storage(StorageError::Log(error)),
                    None => BootstrapError::Timeout,
                }),
            }
        })
    }

    /// Returns the group's members, ordered by ID.
    pub fn members(&self) -> Vec<Member> {
        let metrics = self.0.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
        let nodes = metrics.membership_config.nodes();
        nodes
            .map(|(id, node)| Member {
                id: RaftId(*id),
                addr: node.addr.clone(),
                voter: voters.contains(id),
            })
            .collect()
    }

    /// Adds a member at `addr`: first as a learner that receives the state, then as a voter. Only the leader can do this.
    /// The call is idempotent, and completes an addition that a previous leader began. A member that does not respond is
    /// removed again.
    pub fn add_member(
        &self,
        id: RaftId,
        addr: String,
    ) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            self.add_learner(id, addr).await?;
            self.promote(id).await
        })
    }

    /// Adds a non-voting member and waits until it has caught up. An existing member is left unchanged.
    pub fn add_learner(
        &self,
        id: RaftId,
        addr: String,
    ) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            self.must_lead()?;
            match self.member(id) {
                Some(known) if known.addr != addr => {
                    return Err(MembershipError::OtherAddress {
                        id,
                        known: known.addr,
                        given: addr,
                    });
                }
                Some(known) if known.voter => return Ok(()),
                Some(_learns) => {}
                None => {
                    self.allowed(may_agree).await?;
                    let node = BasicNode::new(addr);
                    let add = || self.0.raft.add_learner(id.0, node.clone(), false);
                    self.limited(self.agree(add)).await?;
                }
            }
            match self.caught_up(id).await {
                Err(MembershipError::NoAnswer { id, addr }) => {
                    let removed = ChangeMembers::RemoveNodes(BTreeSet::from([id.0]));
                    match self.change(removed).await {
                        Ok(()) => Err(MembershipError::NoAnswer { id, addr }),
                        Err(source) => Err(MembershipError::LeftBehind {
                            id,
                            addr,
                            source: Box::new(source),
                        }),
                    }
                }
                result => result,
            }
        })
    }

    /// Promotes a learner to voter once it has caught up. Nothing changes if it is already a voter or does not respond.
    pub fn promote(&self, id: RaftId) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            self.must_lead()?;
            self.finish_change().await?;
            let member = self.member(id).ok_or(MembershipError::NoMember { id })?;
            if member.voter {
                return Ok(());
            }
            self.caught_up(id).await?;
            // Adding a reachable voter cannot break an existing quorum.
            self.allowed(may_agree).await?;
            self.change(ChangeMembers::AddVoterIds(BTreeSet::from([id.0])))
                .await
        })
    }

    /// Checks that the group would currently keep its quorum without the member.
    pub fn check_removal(&self, id: RaftId) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            self.must_lead()?;
            match self.member(id) {
                Some(member) if member.voter => self.may_remove_voter(id).await,
                _ => Ok(()),
            }
        })
    }

    /// Removes a member, whether or not it is running. A leader that removes itself transfers its leadership. Fails if the
    /// remaining reachable members would not form a quorum.
    pub fn remove_member(&self, id: RaftId) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            self.must_lead()?;
            self.finish_change().await?;
            let member = self.member(id).ok_or(MembershipError::NoMember { id })?;
            if !member.voter {
                self.allowed(may_agree).await?;
                let removed = ChangeMembers::RemoveNodes(BTreeSet::from([id.0]));
                return self.change(removed).await;
            }
            self.may_remove_voter(id).await?;
            self.change(ChangeMembers::RemoveVoters(BTreeSet::from([id.0])))
                .await
        })
    }

    /// Updates the address of this or another member.
    pub fn set_address(
        &self,
        id: RaftId,
        addr: String,
    ) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            self.must_lead()?;
            let member = self.member(id).ok_or(MembershipError::NoMember { id })?;
            if member.addr == addr {
                return Ok(());
            }
            self.finish_change().await?;
            self.allowed(may_agree).await?;
            let nodes = BTreeMap::from([(id.0, BasicNode::new(addr))]);
            self.change(ChangeMembers::SetNodes(nodes)).await
        })
    }

    /// Transfers leadership to the most up-to-date voter, and waits until this member is no longer the leader. Call this
    /// before stopping, so that the others need not wait for a timeout. Does nothing on a follower, or if there is no other
    /// candidate. Takes no longer than an election.
    pub fn hand_over(&self) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            if self.must_lead().is_err() {
                return Ok(());
            }
            let health = self.health();
            let others = health.iter().filter(|m| m.id != self.0.id);
            let next = others
                .filter(|m| m.voter && m.reachable)
                .max_by_key(|m| (m.matched, std::cmp::Reverse(m.id)));
            let Some(next) = next else {
                return Ok(());
            };
            let limit = self.0.tuning.election_max * 2;
            let handed = tokio::time::timeout(limit, self.transfer_leader(next.id)).await;
            match handed {
                Ok(Err(MembershipError::NotLeader { .. })) => Ok(()),
                Ok(result) => result,
                Err(_elapsed) => Err(MembershipError::Timeout),
            }
        })
    }

    async fn may_remove_voter(&self, id: RaftId) -> Result<(), MembershipError> {
        if self.members().iter().filter(|member| member.voter).count() == 1 {
            return Err(MembershipError::LastVoter { id });
        }
        self.allowed(|health| may_lose(health, id)).await
    }

    fn member(&self, id: RaftId) -> Option<Member> {
        self.members().into_iter().find(|member| member.id == id)
    }

    /// Returns whether this member is the leader right now. `leadership` reports this slightly later.
    pub fn leads(&self) -> bool {
        self.must_lead().is_ok()
    }

    pub(super) fn must_lead(&self) -> Result<(), MembershipError> {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        if let Err(fatal) = &metrics.running_state {
            return Err(self.stopped(fatal));
        }
        if metrics.state.is_leader() {
            return Ok(());
        }
        Err(MembershipError::NotLeader {
            leader: metrics.current_leader.map(RaftId),
        })
    }

    /// Waits until a member has caught up. Fails if it stops responding or makes no progress.
    async fn caught_up(&self, id: RaftId) -> Result<(), MembershipError> {
        let timeout = self.0.tuning.propose_timeout;
        let mut changes = self.0.raft.metrics();
        let mut matched = None;
        let started = tokio::time::Instant::now();
        let (mut alive_at, mut moved_at) = (started, started);
        loop {
            self.must_lead()?;
            let health = self.health();
            let mine = health.iter().find(|m| m.id == self.0.id);
            let newest = mine.and_then(|m| m.matched);
            let now = tokio::time::Instant::now();
            let Some(it) = health.iter().find(|m| m.id == id) else {
                // The metrics can lag behind the change that added the member.
                if now >= started + self.response_timeout() {
                    return Err(MembershipError::NoMember { id });
                }
                if let Ok(Err(_closed)) = tokio::time::timeout(timeout, changes.changed()).await {
                    return Err(MembershipError::Stopped);
                }
                continue;
            };
            if it.matched.is_some() && it.matched.map(|m| m + CAUGHT_UP) >= newest && it.reachable {
                return Ok(());
            }
            if it.matched > matched {
                (matched, moved_at, alive_at) = (it.matched, now, now);
            }
            if it.reachable {
                alive_at = now;
            }
            let waits = (alive_at + timeout).min(moved_at + NO_PROGRESS_TIMEOUT);
            if now >= waits {
                return Err(MembershipError::NoAnswer {
                    id,
                    addr: it.addr.clone(),
                });
            }
            let changed = tokio::time::timeout_at(waits, changes.changed()).await;
            if let Ok(Err(_closed)) = changed {
                return Err(MembershipError::Stopped);
            }
        }
    }

    /// Completes a membership change that a previous leader left unfinished.
    async fn finish_change(&self) -> Result<(), MembershipError> {
        if !is_joint_consensus(&self.0.raft) {
            return Ok(());
        }
        self.allowed(may_agree).await?;
        self.change(finish()).await
    }

    /// Transfers leadership to another voter, and waits until this member is no longer the leader.
    pub fn transfer_leader(&self, to: RaftId) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            if !self.member(to).is_some_and(|member| member.voter) {
                return Err(MembershipError::NoMember { id: to });
            }
            let mut leadership = self.leadership();
            if let Leadership::Follower { leader } = *leadership.borrow_and_update() {
                return Err(MembershipError::NotLeader { leader });
            }
            if to == self.0.id {
                return Ok(());
            }
            self.limited(async {
                let asked = self.0.raft.trigger().transfer_leader(to.0).await;
                asked.map_err(|fatal| self.stopped(&fatal))?;
                let lost = leadership.wait_for(|now| !now.is_leader()).await;
                lost.map(drop).map_err(|_closed| MembershipError::Stopped)
            })
            .await
        })
    }

    async fn change(&self, change: ChangeMembers<u64, BasicNode>) -> Result<(), MembershipError> {
        let submit = || self.0.raft.change_membership(change.clone(), false);
        self.limited(self.agree(submit)).await
    }

    /// Submits a change until openraft accepts or permanently rejects it. Changes are serialized, because another
    /// change between the two steps would leave this one unfinished.
    async fn agree<T, F>(&self, ask: impl Fn() -> F) -> Result<(), MembershipError>
    where
        F: Future<Output = Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>>,
    {
        let _turn = self.0.changing_members.lock().await;
        loop {
            match ask().await {
                Ok(_changed) => return Ok(()),
                Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))
                    if self.is_transient(&forward) =>
                {
                    tokio::time::sleep(RETRY).await;
                }
                Err(error) => return Err(self.refusal(error)),
            }
        }
    }

    /// Applies twice the proposal timeout, because a membership change commits two entries in sequence.
    async fn limited(
        &self,
        work: impl Future<Output = Result<(), MembershipError>>,
    ) -> Result<(), MembershipError> {
        let limit = self.0.tuning.propose_timeout * 2;
        let result = tokio::time::timeout(limit, work).await;
        result.unwrap_or(Err(MembershipError::Timeout))
    }

    fn stopped(&self, fatal: &Fatal<TypeConfig>) -> MembershipError {
        let storage = self.fatal(fatal);
        storage.map_or(MembershipError::Stopped, MembershipError::Storage)
    }

    fn refusal(
        &self,
        error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
    ) -> MembershipError {
        use openraft::errors::ChangeMembershipError as Change;
        match error {
            RaftError::Fatal(fatal) => self.stopped(&fatal),
            RaftError::APIError(error) => match error {
                ClientWriteError::ForwardToLeader(forward) => MembershipError::NotLeader {
                    leader: forward.leader_id.map(RaftId),
                },
                ClientWriteError::LogEntryDiscarded(_) => MembershipError::Timeout,
                // The precondition fails if the membership was changed concurrently.
                ClientWriteError::ChangeMembershipError(Change::InProgress(_))
                | ClientWriteError::PreconditionFailed(_) => MembershipError::InProgress,
                other @ ClientWriteError::ChangeMembershipError(_) => MembershipError::Refused {
                    reason: other.to_string(),
                },
            },
        }
    }

    /// Whether this member is the only voter of a group.
    pub(super) async fn is_alone(&self) -> Result<bool, Fatal<TypeConfig>> {
        let id = self.0.id.0;
        // Read Raft's own state, because the metrics can lag.
        let asked = self.0.raft.with_raft_state(move |state| {
            let members = state.membership_state.effective();
            members.voter_ids().eq([id])
        });
        asked.await
    }
}
