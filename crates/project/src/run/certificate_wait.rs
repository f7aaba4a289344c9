//! Decides whether a deployment waits for a missing certificate, and when it requests a new order.

use shoal_api_types::wire::Time;

/// The most orders that one deployment waits for. Two orders try both ports' challenges.
const MAX_ORDERS: u8 = 2;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Retry,
    Wait,
    GiveUp,
}

/// The progress of one host's certificate during a deployment.
#[derive(Default)]
pub(super) struct CertificateWait {
    /// Whether the host leads to the routers from this machine, once that has been checked.
    pub(super) is_reachable: Option<bool>,
    orders: u8,
    /// The end of the last backoff for which a retry was requested.
    retried: Option<Time>,
}

impl CertificateWait {
    /// Records that an order is in progress.
    pub(super) fn note_pending(&mut self) {
        self.orders = self.orders.max(1);
    }

    /// Records that the last [`Action::Retry`] had no effect.
    pub(super) fn forget_retry(&mut self) {
        (self.orders, self.retried) = (self.orders.saturating_sub(1), None);
    }

    /// Returns the next action after a failure whose backoff ends at `retry_at`.
    pub(super) fn after_failure(&mut self, retry_at: Option<Time>, is_wildcard: bool) -> Action {
        if self.is_reachable != Some(true) {
            return Action::GiveUp;
        }
        if retry_at.is_none() || retry_at == self.retried {
            // The leader checks a name again within a minute, but it cannot check a wildcard.
            let is_ordering = retry_at.is_none() && self.retried.is_some();
            return if is_wildcard && !is_ordering {
                Action::GiveUp
            } else {
                Action::Wait
            };
        }
        if self.orders == MAX_ORDERS {
            return Action::GiveUp;
        }

        self.orders += 1;
        self.retried = retry_at;
        Action::Retry
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::Timestamp;

    use super::{
        Action::{GiveUp, Retry, Wait},
        *,
    };

    #[test]
    fn a_reachable_host_gets_two_orders_in_one_deployment() {
        for (is_reachable, was_pending, expected) in [
            (false, false, [GiveUp, GiveUp, GiveUp, GiveUp]),
            (true, false, [Retry, Wait, Retry, GiveUp]),
            (true, true, [Retry, Wait, GiveUp, GiveUp]),
        ] {
            let mut wait = CertificateWait {
                is_reachable: Some(is_reachable),
                ..CertificateWait::default()
            };
            if was_pending {
                wait.note_pending();
            }
            let actions =
                [1, 1, 2, 3].map(|at| wait.after_failure(Some(Timestamp(at).into()), false));
            assert_eq!(actions, expected);
        }
    }
}
