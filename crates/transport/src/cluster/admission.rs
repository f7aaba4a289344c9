//! Decides whether a client may open a connection for the purpose that it states.
//!
//! The client's first frame is its [`Purpose`]. The server's first frame is an [`Admission`], which tells a refused
//! client the reason.

use serde::{Deserialize, Serialize};
use shoal_types::{ClusterId, NodeId, Timestamp, spec::Role, wire::Purpose};

use crate::{
    clock::Utc,
    identity::{Certificate, Identity, Validity},
};

/// Largest frame with a [`Purpose`] or an [`Admission`].
pub(super) const FRAME_BYTES: usize = 4 << 10;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Admission {
    Welcome,
    Refused {
        reason: String,
    },
    /// The client's certificate is not valid at the server's time.
    Clock {
        now: Timestamp,
    },
}

/// Why a connection is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("no certificate was presented; only join requests may connect without one")]
    NoCertificate,
    #[error("the certificate belongs to swarm {theirs}, but this is swarm {ours}")]
    OtherCluster { theirs: ClusterId, ours: ClusterId },
    #[error(
        "the certificate is valid from {validity}, and the clock here says {now}",
        now = Utc(*now)
    )]
    Clock { validity: Validity, now: Timestamp },
    #[error("node {node} is a worker, and only managers may open this type of connection")]
    Worker { node: NodeId },
    #[error("this manager's release does not support this type of connection; upgrade it")]
    Unknown,
}

impl From<&Refusal> for Admission {
    fn from(refusal: &Refusal) -> Self {
        match refusal {
            Refusal::Clock { now, .. } => Self::Clock { now: *now },
            other => Self::Refused {
                reason: other.to_string(),
            },
        }
    }
}

/// Decides whether a manager of cluster `ours` admits a connection for `purpose` at `now`. TLS has
/// verified the root's signature on `certificate`; everything else is checked here.
pub(super) fn admit(
    certificate: Option<&Certificate>,
    purpose: Purpose,
    ours: ClusterId,
    now: Timestamp,
) -> Result<Option<Identity>, Refusal> {
    let Some(Certificate {
        identity, validity, ..
    }) = certificate
    else {
        return match purpose {
            Purpose::Join | Purpose::NatCheck => Ok(None),
            _ => Err(Refusal::NoCertificate),
        };
    };
    if identity.cluster != ours {
        return Err(Refusal::OtherCluster {
            theirs: identity.cluster,
            ours,
        });
    }
    let is_timely = match purpose {
        // The join token authorizes the request, and the certificate only identifies the node.
        Purpose::Join => true,
        // A leader whose clock was ahead has issued certificates that are not valid yet.
        Purpose::Renew => now <= validity.not_after,
        _ => validity.contains(now),
    };
    if !is_timely {
        return Err(Refusal::Clock {
            validity: *validity,
            now,
        });
    }
    let for_managers = match purpose {
        Purpose::Raft { .. } | Purpose::Api | Purpose::Member => true,
        Purpose::Join
        | Purpose::NatCheck
        | Purpose::Renew
        | Purpose::Session
        | Purpose::Reply { .. }
        | Purpose::Image
        | Purpose::Page
        | Purpose::Farewell => false,
    };
    if for_managers && identity.role != Role::Manager {
        return Err(Refusal::Worker {
            node: identity.node,
        });
    }
    Ok(Some(*identity))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn day(number: i64) -> Timestamp {
        Timestamp::from_unix(number * 86_400, 0)
    }

    fn validity() -> Validity {
        Validity {
            not_before: day(100),
            not_after: day(190),
        }
    }

    #[test]
    fn an_expired_node_certificate_is_accepted_only_for_join_requests() {
        let cluster = ClusterId::from_random([1; 17]);
        let certificate = Certificate {
            identity: Identity {
                node: NodeId::from_random([2; 17]),
                role: Role::Manager,
                cluster,
            },
            validity: validity(),
            public_key: Vec::new(),
        };
        for (purpose, early, expired) in [
            (Purpose::Join, true, true),
            (Purpose::Renew, true, false),
            (Purpose::Session, false, false),
            (Purpose::Api, false, false),
        ] {
            let admits = |now| admit(Some(&certificate), purpose, cluster, now).is_ok();
            assert_eq!(
                (admits(day(99)), admits(day(191))),
                (early, expired),
                "{purpose:?}"
            );
        }
    }

    #[test]
    fn moderate_clock_skew_triggers_certificate_renewal() {
        let due = [0, 20, 99, 101].map(|number| validity().is_premature(day(number)));
        assert_eq!(due, [false, true, true, false]);
    }
}
