//! Replaces a leader immediately when its process has exited.
//!
//! When a process is killed, its connections close and its host refuses new ones. The followers notice this long before the
//! election timeout. They then take turns to request pre-votes and stand for election. A host that is down or disconnected
//! refuses nothing, so the normal timeout applies.
//!
//! A member drops the leader's lease only if it has itself seen that the leader is gone, and a term begins only after a
//! majority has granted a pre-vote. A connection lost by a single member therefore causes no election.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use openraft::{
    async_runtime::WatchReceiver,
    impls::BasicNode,
    network::{RPCOption, v2::RaftNetworkV2},
    raft::VoteRequest,
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use crate::{config::RaftTuning, machine::Raft, peers::Network, raft::Vote};

/// The delay between pre-vote rounds. The other members may not have checked the leader yet.
const RETRY: Duration = Duration::from_millis(20);

/// This member's evidence that its leader has exited.
#[derive(Clone, Default)]
pub(super) struct LeaderExit {
    /// The term of the last leader that exited, or zero.
    pub(super) gone: watch::Sender<u64>,
    /// Notified when a connection from another member closes.
    pub(super) hung_up: Arc<Notify>,
}

/// A leader that this member follows.
struct Leader {
    term: u64,
    id: u64,
    node: BasicNode,
    /// The sets of voters. An election needs a majority of each.
    configs: Vec<BTreeSet<u64>>,
    /// The other voters.
    others: Vec<(u64, BasicNode)>,
    /// The number of members that stand for election before this one, or `None` if it is not a voter.
    turn: Option<u32>,
}

impl Leader {
    fn is_majority(&self, votes: &BTreeSet<u64>) -> bool {
        let mut configs = self.configs.iter();
        configs.all(|config| votes.intersection(config).count() > config.len() / 2)
    }
}

pub(super) struct Succession {
    pub(super) me: u64,
    pub(super) raft: Raft,
    pub(super) network: Network,
    pub(super) leader_exit: LeaderExit,
    pub(super) tuning: RaftTuning,
}

impl Succession {
    /// Checks the leader after each closed connection, until the store is shut down.
    pub(super) async fn run(self, stopped: CancellationToken) {
        // This is cancel safe, because the other members can also start the election.
        let looking = async {
            loop {
                self.leader_exit.hung_up.notified().await;
                self.check_leader().await;
            }
        };
        stopped.run_until_cancelled(looking).await;
    }

    async fn check_leader(&self) {
        let Some(current) = self.current() else {
            return;
        };
        if !self.network.is_gone(current.id, &current.node).await || !self.still(&current) {
            return;
        }
        tracing::info!(
            raft.term = current.term,
            raft.leader = current.id,
            "the leader's process has exited"
        );
        self.network.stalls.lock().forget_leader();
        self.leader_exit.gone.send_replace(current.term);
        let Some(turn) = current.turn else { return };
        // Take turns, because simultaneous candidates would split the vote.
        sleep(self.tuning.election_min / 2 * turn).await;
        let give_up = Instant::now() + self.tuning.election_max;
        while self.still(&current) && Instant::now() < give_up {
            if self.would_win(&current).await && self.still(&current) {
                // This fails only if the store is shut down.
                let _ = self.raft.trigger().elect(false).await;
                return;
            }
            sleep(RETRY).await;
        }
    }

    /// Returns whether this member still follows the same leader in the same term.
    fn still(&self, current: &Leader) -> bool {
        self.current().is_some_and(|now| now.term == current.term)
    }

    fn current(&self) -> Option<Leader> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader.filter(|leader| *leader != self.me)?;
        let membership = metrics.membership_config.membership();
        let node = membership.get_node(&leader)?.clone();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let others = voters.iter().filter(|id| **id != self.me);
        let others = others.filter_map(|id| Some((*id, membership.get_node(id)?.clone())));
        let mut heirs = voters.iter().filter(|id| **id != leader);
        let turn = heirs.position(|id| *id == self.me);
        Some(Leader {
            term: metrics.current_term,
            id: leader,
            node,
            configs: membership.get_joint_config().clone(),
            others: others.filter(|(id, _)| *id != leader).collect(),
            turn: turn.and_then(|turn| u32::try_from(turn).ok()),
        })
    }

    /// Asks the others whether they would vote for this member now.
    async fn would_win(&self, current: &Leader) -> bool {
        let ask = VoteRequest {
            vote: Vote::new(current.term + 1, self.me),
            last_log_id: self.network.last(),
            // This field distinguishes the request from an ordinary pre-vote.
            leadership_transfer_from: Some(Vote::new_committed(current.term, current.id)),
        };
        let mut asked: FuturesUnordered<_> = current
            .others
            .iter()
            .map(|(id, node)| {
                let ask = ask.clone();
                let mut client = self.network.voting_client(*id, node);
                let option = RPCOption::new(self.tuning.election_min);
                async move {
                    let answer = client.pre_vote(ask, option).await;
                    answer
                        .is_ok_and(|answer| answer.vote_granted)
                        .then_some(*id)
                }
            })
            .collect();
        let mut votes = BTreeSet::from([self.me]);
        while !current.is_majority(&votes) {
            match asked.next().await {
                Some(vote) => votes.extend(vote),
                None => return false,
            }
        }
        true
    }
}
