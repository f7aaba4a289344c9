//! Tracks leadership for the components that run only on the leader.
//!
//! A member announces its leadership once `state()` contains every write that an earlier leader acknowledged. A leader that
//! is cut off from the majority is never told about its successor. It therefore withdraws the announcement after it has not
//! heard from a majority for much longer than an election takes.

use std::{collections::BTreeSet, time::Duration};

use openraft::{
    ChangeMembers, Instant as _, ReadPolicy, async_runtime::WatchReceiver, impls::BasicNode,
};
use shoal_types::RaftId;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::{machine::Raft, stalls::SharedStalls};

/// This member's current role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leadership {
    /// This member is the leader, and its state contains every acknowledged write. Each term is a separate leadership.
    Leader { term: u64 },
    /// This member is not the leader. `leader` can be this member's own ID while it is still catching up.
    Follower { leader: Option<RaftId> },
}

impl Leadership {
    pub fn is_leader(self) -> bool {
        matches!(self, Self::Leader { .. })
    }
}

/// The polling interval when nothing has changed and there are no followers to monitor.
const IDLE_POLL: Duration = Duration::from_secs(10);

pub(super) const NO_LEADER: Leadership = Leadership::Follower { leader: None };

/// This member's state according to openraft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct View {
    leads: bool,
    term: u64,
    leader: Option<u64>,
    /// The time since a majority responded, if there are other voters.
    silence: Option<Duration>,
    /// Whether the group has no other voters or learners.
    is_only_member: bool,
}

impl View {
    fn leads_others(self) -> bool {
        self.leads && !self.is_only_member
    }

    /// Returns whether openraft needs timer ticks. A leader without followers needs neither heartbeats nor elections.
    fn needs_ticks(self) -> bool {
        !self.leads || self.leads_others()
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Say(Leadership),
    /// Announce this term once the state is known to be complete.
    Confirm {
        term: u64,
    },
}

fn decide(view: View, said: Leadership, timeout: Duration) -> Step {
    let leader = view.leader.map(RaftId);
    if !view.leads {
        return Step::Say(Leadership::Follower { leader });
    }
    if view.silence.is_some_and(|silence| silence > timeout) {
        return Step::Say(NO_LEADER);
    }
    match said {
        Leadership::Leader { term } if term == view.term => Step::Say(said),
        _ => Step::Confirm { term: view.term },
    }
}

/// Keeps `announced` up to date until the store is shut down.
pub(super) async fn follow(
    raft: Raft,
    mut gone: watch::Receiver<u64>,
    timeout: Duration,
    stalls: SharedStalls,
    announced: watch::Sender<Leadership>,
    stopped: CancellationToken,
) {
    // This is cancel safe, because each round reads the whole state again.
    stopped
        .run_until_cancelled(async {
            let mut server = raft.server_metrics();
            let mut is_news = true;
            loop {
                let said = *announced.borrow();
                let lost = *gone.borrow_and_update();
                let now = view(&raft, lost);
                raft.runtime_config().tick(now.needs_ticks());
                // The notification arrives shortly before the full metrics change, so check again soon.
                let mut pause = if is_news || now.leads_others() {
                    timeout / 4
                } else {
                    IDLE_POLL
                };
                let tolerated = timeout.max(stalls.lock().timeout(Instant::now()));
                let say = match decide(now, said, tolerated) {
                    Step::Say(say) => say,
                    Step::Confirm { term } => {
                        // Announce the end of the previous leadership before a new one begins.
                        show(&announced, NO_LEADER);
                        let confirmed = raft.ensure_linearizable(ReadPolicy::ReadIndex).await;
                        if confirmed.is_ok() && view(&raft, lost).term == term {
                            if is_joint_consensus(&raft) {
                                let raft = raft.clone();
                                tokio::spawn(async move {
                                    // On failure, the next membership change retries.
                                    if let Err(error) =
                                        raft.change_membership(finish(), false).await
                                    {
                                        tracing::warn!(%error, "failed to complete a raft membership change");
                                    }
                                });
                            }
                            Leadership::Leader { term }
                        } else {
                            pause = Duration::from_millis(10);
                            NO_LEADER
                        }
                    }
                };
                show(&announced, say);

                let due = Instant::now() + pause;
                // All branches are cancel safe.
                is_news = tokio::select! {
                    changed = server.changed() => {
                        if changed.is_err() {
                            return;
                        }
                        true
                    }
                    _ = gone.changed() => true,
                    () = tokio::time::sleep_until(due) => false,
                };
                // A leader receives no heartbeats, so only a late timer shows that it was stalled.
                stalls.lock().record_stall(due.elapsed(), Instant::now());
            }
        })
        .await;
    show(&announced, NO_LEADER);
}

fn show(announced: &watch::Sender<Leadership>, say: Leadership) {
    announced.send_if_modified(|said| {
        let changed = *said != say;
        if changed {
            tracing::info!(state.from = ?said, state.to = ?say, "raft leadership changed");
            *said = say;
        }
        changed
    });
}

/// Reads this member's state. The leader of the term `lost` is known to have exited.
fn view(raft: &Raft, lost: u64) -> View {
    // Read the role from the channel that wakes `follow`. openraft updates the full metrics later.
    let server = raft.server_metrics().borrow_watched().clone();
    let term = server.vote.leader_id.term;
    let alone = server.membership_config.voter_ids().count() <= 1;

    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let silence = metrics.last_quorum_acked.as_ref().map(|at| at.elapsed());

    View {
        leads: metrics.running_state.is_ok() && server.state.is_leader(),
        term,
        leader: server.current_leader.filter(|_| term != lost),
        silence: silence.filter(|_| !alone),
        is_only_member: server.membership_config.nodes().count() <= 1,
    }
}

/// Returns whether the group is in joint consensus. A leader that failed between the two steps of a membership change
/// leaves it in that state.
pub(super) fn is_joint_consensus(raft: &Raft) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let members = metrics.membership_config.membership();
    members.get_joint_config().len() > 1
}

/// Returns an empty change that only completes the previous one.
pub(super) fn finish() -> ChangeMembers<u64, BasicNode> {
    ChangeMembers::AddVoterIds(BTreeSet::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(2);

    fn view(leads: bool, term: u64, silence: u64) -> View {
        View {
            leads,
            term,
            leader: Some(7),
            silence: Some(Duration::from_secs(silence)),
            is_only_member: false,
        }
    }

    #[test]
    fn raft_needs_no_timers_when_the_leader_is_the_only_member() {
        let cases = [(true, true), (true, false), (false, true), (false, false)];
        let needs = cases.map(|(leads, is_only_member)| {
            let view = View {
                is_only_member,
                ..view(leads, 1, 0)
            };
            view.needs_ticks()
        });
        assert_eq!(needs, [false, true, true, true]);
    }

    #[test]
    fn a_member_claims_leadership_only_while_it_has_a_quorum() {
        let follower = Leadership::Follower {
            leader: Some(RaftId(7)),
        };
        let leader = Leadership::Leader { term: 4 };
        let cases = [
            (view(false, 4, 0), leader, Step::Say(follower)),
            (view(true, 4, 0), follower, Step::Confirm { term: 4 }),
            (view(true, 4, 1), leader, Step::Say(leader)),
            (view(true, 5, 0), leader, Step::Confirm { term: 5 }),
            (view(true, 4, 3), leader, Step::Say(NO_LEADER)),
            (view(true, 4, 3), NO_LEADER, Step::Say(NO_LEADER)),
        ];
        for (view, said, step) in cases {
            assert_eq!(
                decide(view, said, PATIENCE),
                step,
                "{view:?} after {said:?}"
            );
        }
    }
}
