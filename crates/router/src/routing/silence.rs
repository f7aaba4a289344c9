//! Decides whether a backend has stopped answering.
//!
//! Requests without a response only raise a suspicion, because they may be slow. A ping settles
//! it. Time is counted in rounds of [`Limits::silence`](crate::Limits::silence), so that a request
//! that gets its response needs neither a clock nor a lock.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};

/// One slow request is not suspicious, not even if it occupies the backend's only thread.
const SUSPICIOUS_REQUESTS: u32 = 2;
/// Browsers abandon many requests early. These are the rounds after which that leads to a ping,
/// and after which the request counts as lost.
const SUSPICIOUS_WAIT: f32 = 0.5;
const LOST_WAIT: f32 = 1.5;
/// The rounds of suspicion after which the backend is pinged, is avoided, and loses its sessions.
const PING_AFTER: u32 = 2;
const SILENT_AFTER: u32 = 4;
const SESSIONS_END_AFTER: u32 = 12;
/// A backend that answers pings is avoided after losing this many requests in a row. It then gets
/// one request after each rest.
const MAX_LOST: u32 = 3;
const REST_PER_LOSS: u32 = 5;
const MAX_REST: u32 = 30;

/// What has happened since a backend's last response. A race between threads can miscount, until
/// the next response.
#[derive(Default)]
pub(crate) struct Silence {
    requests: AtomicU32,
    lost: AtomicU32,
    suspicious_rounds: AtomicU32,
    /// The remaining rounds of the rest.
    rest: AtomicU32,
    is_pinged: AtomicBool,
}

impl Silence {
    pub(crate) fn record_request(&self) {
        self.requests.fetch_add(1, Relaxed);
        self.rest_after(self.lost.load(Relaxed));
    }

    pub(crate) fn record_response(&self) {
        for counter in [
            &self.requests,
            &self.lost,
            &self.suspicious_rounds,
            &self.rest,
        ] {
            counter.store(0, Relaxed);
        }
    }

    /// Records that a request has ended without a response, after waiting for `rounds`.
    pub(crate) fn record_loss(&self, rounds: f32) {
        if rounds >= SUSPICIOUS_WAIT {
            self.requests.fetch_max(SUSPICIOUS_REQUESTS, Relaxed);
        }
        if rounds >= LOST_WAIT {
            self.rest_after(self.lost.fetch_add(1, Relaxed).saturating_add(1));
        }
    }

    fn rest_after(&self, lost: u32) {
        if lost >= MAX_LOST {
            let rounds = lost.saturating_mul(REST_PER_LOSS).min(MAX_REST);
            self.rest.store(rounds, Relaxed);
        }
    }

    pub(crate) fn end_round(&self) {
        let _ = self
            .rest
            .fetch_update(Relaxed, Relaxed, |rest| rest.checked_sub(1));
        if self.requests.load(Relaxed) >= SUSPICIOUS_REQUESTS {
            self.suspicious_rounds.fetch_add(1, Relaxed);
        }
    }

    /// Returns whether the caller must send a ping, and then call [`Self::end_ping`].
    pub(crate) fn begin_ping(&self) -> bool {
        self.suspicious_rounds.load(Relaxed) >= PING_AFTER && !self.is_pinged.swap(true, Relaxed)
    }

    pub(crate) fn end_ping(&self, is_answered: bool) {
        if is_answered && self.is_silent() {
            // The silence that has just ended explains the lost requests.
            self.record_response();
        } else if is_answered {
            self.requests.store(0, Relaxed);
            self.suspicious_rounds.store(0, Relaxed);
        }
        self.is_pinged.store(false, Relaxed);
    }

    /// Returns whether the backend answers neither requests nor pings.
    pub(crate) fn is_silent(&self) -> bool {
        self.suspicious_rounds.load(Relaxed) >= SILENT_AFTER
    }

    pub(crate) fn is_avoided(&self) -> bool {
        self.is_silent() || self.rest.load(Relaxed) > 0
    }

    /// Moving a sticky client can end its session, which is worse than a short wait.
    pub(crate) fn keeps_sessions(&self) -> bool {
        self.suspicious_rounds.load(Relaxed) < SESSIONS_END_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets time pass, and returns the number of pings.
    fn pass(silence: &Silence, rounds: u32, answers_pings: bool) -> u32 {
        let mut pings = 0;
        for _ in 0..rounds {
            silence.end_round();
            if silence.begin_ping() {
                silence.end_ping(answers_pings);
                pings += 1;
            }
        }
        pings
    }

    #[test]
    fn slow_requests_are_not_failures() {
        let silence = Silence::default();
        silence.record_request();
        assert_eq!(pass(&silence, 100, false), 0);

        silence.record_request();
        assert_eq!(pass(&silence, 100, true), 1);
        (0..MAX_LOST).for_each(|_| silence.record_loss(SUSPICIOUS_WAIT));
        assert!(!silence.is_avoided());
    }

    #[test]
    fn a_silent_backend_loses_new_clients_before_sessions_and_returns_with_a_ping() {
        let silence = Silence::default();
        silence.record_loss(LOST_WAIT);
        pass(&silence, SILENT_AFTER, false);
        assert!(silence.is_avoided() && silence.keeps_sessions());

        pass(&silence, SESSIONS_END_AFTER, false);
        assert!(!silence.keeps_sessions());

        (0..MAX_LOST).for_each(|_| silence.record_loss(LOST_WAIT));
        pass(&silence, 1, true);
        assert!(!silence.is_avoided() && silence.keeps_sessions());
    }

    #[test]
    fn a_backend_that_answers_only_pings_gets_one_request_after_each_rest() {
        let silence = Silence::default();
        (0..MAX_LOST).for_each(|_| silence.record_loss(LOST_WAIT));
        pass(&silence, SESSIONS_END_AFTER, true);
        assert!(silence.is_avoided() && silence.keeps_sessions());

        pass(&silence, MAX_REST, true);
        assert!(!silence.is_avoided());
        silence.record_request();
        assert!(silence.is_avoided());
        silence.record_response();
        assert!(!silence.is_avoided());
    }
}
