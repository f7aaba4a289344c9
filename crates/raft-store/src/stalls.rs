//! Adapts the election timeout to the stalls that this member has observed.
//!
//! openraft's timeouts are fixed, but each of its elections starts with a pre-vote. A member
//! withholds that request while its leader's silence is no worse than recent stalls, so an election
//! can only start later. A leader whose process has exited is still replaced at once.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::config::RaftTuning;

/// How long a stall or an election is remembered.
pub const STALL_WINDOW: Duration = Duration::from_mins(10);
/// The timeout is this multiple of the longest stall. The next stall may be longer, and openraft
/// suspends a leader's heartbeats for a while after one.
const FACTOR: u32 = 4;
/// A longer silence is an outage, which says nothing about the machines' load.
const OUTAGE: Duration = Duration::from_secs(10);

pub(crate) type SharedStalls = Arc<Mutex<Stalls>>;

#[derive(Debug)]
pub(crate) struct Stalls {
    threshold: Duration,
    limit: Duration,
    /// The term and the time of the last message from a leader.
    heard: Option<(u64, Instant)>,
    /// The end and the length of each stall that is longer than all later ones.
    longest: VecDeque<(Instant, Duration)>,
    elections: VecDeque<Instant>,
}

impl Stalls {
    pub(crate) fn new(tuning: &RaftTuning) -> Self {
        Self {
            threshold: 3 * tuning.heartbeat,
            limit: tuning.election_limit,
            heard: None,
            longest: VecDeque::new(),
            elections: VecDeque::new(),
        }
    }

    /// Records a message from the leader of `term`. A gap between two of them is a stall of the
    /// leader, the network or this member.
    pub(crate) fn record_message(&mut self, term: u64, now: Instant) {
        match self.heard {
            Some((known, _)) if known > term => return,
            Some((known, at)) if known == term => self.record_stall(now - at, now),
            _ => {}
        }
        self.heard = Some((term, now));
    }

    pub(crate) fn record_stall(&mut self, length: Duration, now: Instant) {
        if (self.threshold..OUTAGE).contains(&length) {
            self.longest
                .retain(|(at, earlier)| *earlier > length && now - *at < STALL_WINDOW);
            self.longest.push_back((now, length));
        }
    }

    /// Stops waiting for a leader that has exited or is handing over its leadership.
    pub(crate) fn forget_leader(&mut self) {
        self.heard = None;
    }

    /// Records a vote request. Only the first one after the silence of a leader counts.
    pub(crate) fn record_vote(&mut self, now: Instant) {
        let last = self.elections.back();
        if self
            .heard
            .is_some_and(|(_, heard)| last.is_none_or(|at| *at < heard))
        {
            self.elections.retain(|at| now - *at < STALL_WINDOW);
            self.elections.push_back(now);
        }
    }

    pub(crate) fn elections(&self, now: Instant) -> usize {
        self.elections
            .iter()
            .filter(|at| now - **at < STALL_WINDOW)
            .count()
    }

    /// Returns how long another member may be silent. Zero leaves the fixed timeouts in effect.
    pub(crate) fn timeout(&self, now: Instant) -> Duration {
        let longest = self.longest.iter().find(|(at, _)| now - *at < STALL_WINDOW);
        longest.map_or(Duration::ZERO, |(_, length)| {
            self.limit.min(FACTOR * *length)
        })
    }

    pub(crate) fn awaits_leader(&self, now: Instant) -> bool {
        self.heard
            .is_some_and(|(_, at)| now - at < self.timeout(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds messages, each with its term and the milliseconds since the previous one.
    fn after(messages: &[(u64, u64)]) -> (Stalls, Instant) {
        let (mut stalls, mut now) = (Stalls::new(&RaftTuning::default()), Instant::now());
        for (term, gap) in messages {
            now += Duration::from_millis(*gap);
            stalls.record_message(*term, now);
        }
        (stalls, now)
    }

    #[test]
    fn the_timeout_follows_the_longest_recent_stall() {
        for (messages, expected) in [
            (&[(1, 0), (1, 100), (1, 250)], 0),
            (&[(1, 0), (1, 500), (1, 400)], 2000),
            (&[(1, 0), (1, 400), (1, 3000)], 4000),
            (&[(1, 0), (1, 60_000), (1, 100)], 0),
            (&[(1, 0), (2, 900), (1, 900)], 0),
        ] {
            let (stalls, now) = after(messages);
            assert_eq!(stalls.timeout(now).as_millis(), expected, "{messages:?}");
            assert_eq!(stalls.timeout(now + STALL_WINDOW), Duration::ZERO);
        }
    }

    #[test]
    fn an_election_waits_only_for_a_leader_that_may_be_stalled() {
        let (mut stalls, now) = after(&[(1, 0), (1, 2000)]);
        assert!(stalls.awaits_leader(now + Duration::from_secs(3)));
        assert!(!stalls.awaits_leader(now + Duration::from_secs(4)));

        stalls.forget_leader();
        assert!(!stalls.awaits_leader(now));
    }

    #[test]
    fn split_votes_and_restarts_are_not_further_elections() {
        let (mut stalls, now) = after(&[(1, 0)]);
        let at = |seconds| now + Duration::from_secs(seconds);
        stalls.record_vote(at(1));
        stalls.record_vote(at(2));
        stalls.record_message(3, at(3));
        stalls.record_vote(at(30));
        stalls.record_message(4, at(31));
        stalls.forget_leader();
        stalls.record_vote(at(60));

        assert_eq!(
            [60, 610, 640].map(|second| stalls.elections(at(second))),
            [2, 1, 0]
        );
    }
}
