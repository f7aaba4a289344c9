//! A model of a CA with Let's Encrypt's limit on failed validations, and with ARI.

use std::{collections::BTreeMap, time::Duration};

use shoal_acme::{AcmeError, ChallengeKind, ErrorKind, NewOrder, RenewalWindow, Validity};
use shoal_types::{
    Timestamp,
    object::{AcmeChallenge, CertifiedKey, Sensitive},
};

use crate::certify::schedule::{DAY, HOUR};

pub(super) const LIFE: Duration = Duration::from_hours(45 * 24);

#[derive(Default)]
pub(super) struct Ca {
    /// An order's URL is its index.
    pub(super) orders: Vec<Order>,
    pub(super) is_down: bool,
    /// The names whose orders are refused, and until when.
    pub(super) limits: BTreeMap<String, Timestamp>,
    /// The chains that must be renewed at once.
    pub(super) revoked: Vec<String>,
}

pub(super) struct Order {
    pub(super) host: String,
    pub(super) challenge: ChallengeKind,
    pub(super) status: Status,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Status {
    Pending,
    Failed(Timestamp),
    Issued(Timestamp),
}

impl Ca {
    pub(super) fn check_up(&self) -> Result<(), AcmeError> {
        if self.is_down {
            return Err(AcmeError::unavailable("the CA is down"));
        }
        Ok(())
    }

    pub(super) fn orders_of<'a>(&'a self, host: &'a str) -> impl Iterator<Item = &'a Order> {
        self.orders.iter().filter(move |order| order.host == host)
    }

    pub(super) fn issued(&self, host: &str) -> usize {
        let orders = self.orders_of(host);
        orders
            .filter(|order| matches!(order.status, Status::Issued(_)))
            .count()
    }

    pub(super) fn order(
        &mut self,
        host: &str,
        challenge: ChallengeKind,
        now: Timestamp,
    ) -> Result<NewOrder, AcmeError> {
        self.check_up()?;
        if let Some(until) = self.limits.get(host).filter(|until| now < **until) {
            return Err(AcmeError::new(
                ErrorKind::RateLimited(until.since(now)),
                "limited",
            ));
        }
        let is_recent =
            |order: &&Order| matches!(order.status, Status::Failed(at) if now.since(at) < HOUR);
        assert!(
            self.orders_of(host).filter(is_recent).count() < 4,
            "{host} nears the limit of failures"
        );
        let url = self.orders.len().to_string();
        self.orders.push(Order {
            host: host.to_owned(),
            challenge,
            status: Status::Pending,
        });
        let challenge = Some(match challenge {
            ChallengeKind::Http => AcmeChallenge::Http {
                token: url.clone(),
                response: String::new(),
            },
            ChallengeKind::TlsAlpn => AcmeChallenge::TlsAlpn(certified(&url)),
            ChallengeKind::Dns => AcmeChallenge::Dns { value: url.clone() },
        });
        let key = Sensitive::default();
        Ok(NewOrder {
            url,
            key,
            challenge,
        })
    }

    /// Validates a pending order with `passes`, and returns the order's result.
    pub(super) fn complete(
        &mut self,
        url: &str,
        now: Timestamp,
        passes: impl FnOnce(ChallengeKind) -> bool,
    ) -> Result<(CertifiedKey, Validity), AcmeError> {
        self.check_up()?;
        let order = &mut self.orders[url.parse::<usize>().unwrap()];
        if order.status == Status::Pending {
            order.status = if passes(order.challenge) {
                Status::Issued(now)
            } else {
                Status::Failed(now)
            };
        }
        match order.status {
            Status::Issued(at) => Ok((certified(url), validity(at, LIFE))),
            _ => Err(AcmeError::new(ErrorKind::Rejected, "the validation failed")),
        }
    }

    /// Suggests a window that is earlier than two thirds of the life.
    pub(super) fn window(&self, chain: &str, now: Timestamp) -> Result<RenewalWindow, AcmeError> {
        self.check_up()?;
        let Status::Issued(at) = self.orders[chain.parse::<usize>().unwrap()].status else {
            panic!("{chain} was never issued");
        };
        let is_revoked = self.revoked.iter().any(|revoked| revoked == chain);
        let start = if is_revoked {
            now.before(2 * DAY)
        } else {
            at.after(LIFE / 2)
        };
        Ok(RenewalWindow {
            start,
            end: start.after(DAY),
            retry_after: 6 * HOUR,
        })
    }
}

pub(super) fn certified(chain: &str) -> CertifiedKey {
    CertifiedKey {
        chain: chain.to_owned(),
        key: Sensitive::default(),
    }
}

pub(super) fn validity(at: Timestamp, life: Duration) -> Validity {
    Validity {
        not_before: at,
        not_after: at.after(life),
    }
}
