//! The leader's view of which members are reachable, and whether they form a quorum.

use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::{Instant, async_runtime::WatchReceiver};
use shoal_types::RaftId;

use super::{error::MembershipError, handle::Store};

/// The leader's view of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberHealth {
    pub id: RaftId,
    /// The member's address, or empty if it was never set.
    pub addr: String,
    /// Whether the member counts towards the quorum.
    pub voter: bool,
    /// Index of the last entry it is known to have on disk.
    pub matched: Option<u64>,
    /// Whether the member has responded within twice the followers' election timeout.
    pub reachable: bool,
}

/// The number of reachable voters, out of a set of voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Quorum {
    pub(super) voters: usize,
    pub(super) reachable: usize,
    pub(super) needed: usize,
}

impl Quorum {
    /// Counts the voters, optionally excluding one.
    pub(super) fn among(health: &[MemberHealth], without: Option<RaftId>) -> Self {
        let voters = || health.iter().filter(|m| m.voter && Some(m.id) != without);
        let count = voters().count();
        Self {
            voters: count,
            reachable: voters().filter(|m| m.reachable).count(),
            needed: count / 2 + 1,
        }
    }

    pub(super) fn holds(self) -> bool {
        self.reachable >= self.needed
    }
}

/// Checks that enough voters are reachable to commit a membership change.
pub(super) fn may_agree(health: &[MemberHealth]) -> Result<(), MembershipError> {
    let quorum = Quorum::among(health, None);
    if quorum.holds() {
        return Ok(());
    }
    Err(MembershipError::NoQuorum {
        voters: quorum.voters,
        reachable: quorum.reachable,
        needed: quorum.needed,
    })
}

/// Checks that the group keeps its quorum without this voter.
pub(super) fn may_lose(health: &[MemberHealth], id: RaftId) -> Result<(), MembershipError> {
    may_agree(health)?;
    let left = Quorum::among(health, Some(id));
    if left.holds() {
        return Ok(());
    }
    Err(MembershipError::WouldLoseQuorum {
        voters: left.voters,
        reachable: left.reachable,
        needed: left.needed,
    })
}

impl Store {
    /// Returns the health of each member, ordered by ID. The list is empty on any member except the leader.
    pub fn health(&self) -> Vec<MemberHealth> {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (Some(progress), Some(contacts)) = (&metrics.replication, &metrics.heartbeat) else {
            return Vec::new();
        };
        if !metrics.state.is_leader() || metrics.running_state.is_err() {
            return Vec::new();
        }
        let timeout = self.response_timeout();
        let me = self.0.id;
        let members = self.members().into_iter().map(|member| {
            let id = member.id.0;
            let (matched, last_contact) = if member.id == me {
                (metrics.last_log_index, Some(Duration::ZERO))
            } else {
                let matched = progress.get(&id).copied().flatten();
                let contact = contacts.get(&id).and_then(Option::as_ref);
                (matched.map(|at| at.index), contact.map(|at| at.elapsed()))
            };
            MemberHealth {
                id: member.id,
                addr: member.addr,
                voter: member.voter,
                matched,
                reachable: last_contact.is_some_and(|ago| ago <= timeout),
            }
        });
        members.collect()
    }

    /// Returns the time since the last message from a leader, or `None` if there was none since startup.
    pub fn leader_silence(&self) -> BoxFuture<'_, Option<Duration>> {
        Box::pin(async move {
            let heard = self
                .0
                .raft
                .with_raft_state(openraft::RaftState::vote_last_modified);
            heard.await.ok()?.map(|at| at.elapsed())
        })
    }

    /// Returns the timeout after which a silent member counts as unreachable.
    pub(super) fn response_timeout(&self) -> Duration {
        self.0.tuning.election_max * 2
    }

    /// Polls `allowed` with the group's health until it succeeds or every member has had time to respond. A new leader may
    /// not have heard from all members yet.
    pub(super) async fn allowed(
        &self,
        allowed: impl Fn(&[MemberHealth]) -> Result<(), MembershipError>,
    ) -> Result<(), MembershipError> {
        let end = tokio::time::Instant::now() + self.response_timeout();
        let mut changes = self.0.raft.metrics();
        loop {
            self.must_lead()?;
            let refused = match allowed(&self.health()) {
                Ok(()) => return Ok(()),
                Err(refused) => refused,
            };
            let changed = tokio::time::timeout_at(end, changes.changed()).await;
            match changed {
                Ok(Ok(())) => {}
                Ok(Err(_closed)) => return Err(MembershipError::Stopped),
                Err(_elapsed) => return Err(refused),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health(voters: &[(u64, bool)]) -> Vec<MemberHealth> {
        let member = |&(id, reachable): &(u64, bool)| MemberHealth {
            id: RaftId(id),
            addr: String::new(),
            voter: true,
            matched: None,
            reachable,
        };
        voters.iter().map(member).collect()
    }

    #[test]
    fn a_voter_can_be_removed_only_if_the_rest_keep_a_quorum() {
        let all = health(&[(1, true), (2, true), (3, true)]);
        assert!(may_lose(&all, RaftId(2)).is_ok());
        let one_away = health(&[(1, true), (2, true), (3, false)]);
        assert!(
            may_lose(&one_away, RaftId(3)).is_ok(),
            "the dead one can go"
        );
        let refused = may_lose(&one_away, RaftId(2)).expect_err("one of two is left");
        assert_eq!(
            refused.to_string(),
            "removing this manager would leave 2 managers of which 1 is reachable; 2 are needed for \
             a quorum: bring the others back first"
        );
        let five = health(&[(1, true), (2, true), (3, true), (4, false), (5, false)]);
        assert!(may_lose(&five, RaftId(4)).is_ok());
        assert!(may_lose(&five, RaftId(1)).is_err());
    }

    #[test]
    fn membership_cannot_change_without_a_quorum() {
        let refused = may_lose(&health(&[(1, true), (2, false)]), RaftId(2));
        assert_eq!(
            refused.expect_err("there is no quorum").to_string(),
            "1 of 2 managers is reachable, 2 are needed for a quorum: bring the others back, \
             or create a new cluster from this manager"
        );
        assert!(may_agree(&health(&[(1, true)])).is_ok());
        let learner = MemberHealth {
            voter: false,
            ..health(&[(2, false)]).remove(0)
        };
        let with_learner = [health(&[(1, true)]), vec![learner]].concat();
        assert!(may_agree(&with_learner).is_ok(), "learners do not count");
    }
}
