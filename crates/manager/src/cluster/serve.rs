//! Passes each connection on the cluster port to the handler for its purpose.

use std::time::{Duration, Instant};

use shoal_raft_store::State;
use shoal_transport::{ca, cluster::Incoming};
use shoal_types::{NodeId, Timestamp, wire::Purpose};

use super::{
    farewell, join, member, peers,
    port::{CallError, Port},
};
use crate::{
    dispatch::{self, Caller, SessionEnd},
    executor,
};

/// The minimum interval between log messages about a refused node. A node that has not yet learned of its demotion calls
/// several times a second.
const LOG_INTERVAL: Duration = Duration::from_mins(10);

impl Port {
    /// Returns whether a refusal of this node should be logged.
    fn should_log(&self, node: Option<NodeId>) -> bool {
        let Some(node) = node else { return true };
        let mut refused = self.refused.lock();
        refused.retain(|_, logged| logged.elapsed() < LOG_INTERVAL);
        let should_log = !refused.contains_key(&node);
        refused.entry(node).or_insert_with(Instant::now);
        should_log
    }

    /// Serves one connection until it closes.
    pub(crate) async fn serve(&self, incoming: Incoming) {
        if let Err(error) = check_revoked(&self.store.state(), &incoming) {
            if self.should_log(incoming.identity.map(|caller| caller.node)) {
                tracing::warn!(remote = %incoming.remote, purpose = ?incoming.purpose, %error, "refused a connection with a revoked certificate");
            }
            return;
        }
        let Incoming {
            identity,
            issued: _,
            remote,
            purpose,
            stream,
        } = incoming;
        let result = match (purpose, identity) {
            (Purpose::Join, None) => join::join(self, remote, stream).await,
            (Purpose::Join, Some(caller)) => join::rejoin(self, &caller, stream).await,
            (Purpose::NatCheck, _) => super::nat::serve(self, remote, stream).await,
            (Purpose::Renew, Some(caller)) => join::renew(self, &caller, stream).await,
            (Purpose::Session, Some(caller)) => {
                let from = Caller {
                    node: caller.node,
                    addr: Some(remote.ip().to_string()),
                };
                let end = dispatch::serve(&self.store, &self.hub, from, stream).await;
                log_session(caller.node, &end);
                Ok(())
            }
            (Purpose::Reply { ticket }, Some(caller)) => {
                self.hub.tickets.redeem(caller.node, ticket, stream);
                Ok(())
            }
            (Purpose::Raft { to, lane }, Some(_)) => {
                let store = self.store.clone();
                executor::with_raft(async move { peers::answer(&store, to, lane, stream).await })
                    .await
            }
            (Purpose::Member, Some(caller)) => member::serve(self, &caller, remote, stream).await,
            (Purpose::Farewell, Some(caller)) => {
                farewell::serve(self, &caller, remote, stream).await
            }
            // The daemon serves API, image and page connections itself.
            (Purpose::Api | Purpose::Image | Purpose::Page, _) | (_, None) => {
                Err(CallError::Unauthorised)
            }
        };
        if let Err(error) = result {
            tracing::debug!(
                %remote,
                ?purpose,
                error = crate::error_chain(&error),
                "failed to serve a request on the cluster port"
            );
        }
    }
}

pub(crate) fn log_session(node: NodeId, end: &SessionEnd) {
    tracing::debug!(node.id = %node, reason = %end, "agent session ended");
}

/// Refuses a manager certificate that was revoked. It does not require the node to be a manager in the local state, which may
/// be outdated. Checking revocations is safe with outdated state, because a revocation is never undone.
pub(crate) fn check_revoked(state: &State, incoming: &Incoming) -> Result<(), CallError> {
    let for_managers = matches!(
        incoming.purpose,
        Purpose::Raft { .. } | Purpose::Api | Purpose::Member
    );
    let (Some(identity), Some(issued), true) = (&incoming.identity, incoming.issued, for_managers)
    else {
        return Ok(());
    };
    let revoked = state.cluster().is_some_and(|cluster| {
        // No leader has approved an interim certificate, and its node's revocation may have expired.
        if ca::is_interim(issued) {
            return state
                .node(&identity.node)
                .is_none_or(|node| node.manager.is_none());
        }

        // After a clock reset, a revoked certificate can have a later date than its revocation.
        let covers_all = !cluster.extensions.clock_set_back.is_zero()
            && state.node(&identity.node).is_none_or(|node| {
                node.spec.role != shoal_types::spec::Role::Manager && node.manager.is_none()
            });

        let revoked = cluster.trust.revoked.iter();
        // Round the revocation time down, because certificate timestamps have a resolution of one second.
        let is_before = |at: Timestamp| issued.0 < at.0 - at.0.rem_euclid(1_000_000_000);
        revoked
            .filter(|revoked| revoked.node == identity.node)
            .any(|revoked| covers_all || is_before(revoked.at))
    });
    if revoked {
        return Err(CallError::Revoked {
            node: identity.node,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_raft_store::{Change, Command};
    use shoal_transport::identity::Identity;
    use shoal_types::{
        ClusterId, RaftId, Version,
        spec::{NodeSpec, Role},
        wire::RaftLane,
    };

    use super::*;
    use crate::testing;

    fn incoming(node: NodeId, purpose: Purpose, issued: Timestamp) -> Incoming {
        let (stream, _other) = shoal_transport::session::local_stream();
        Incoming {
            identity: Some(Identity {
                node,
                role: Role::Manager,
                cluster: ClusterId::from_random([1; 17]),
            }),
            issued: Some(issued),
            remote: ([127, 0, 0, 1], 1).into(),
            purpose,
            stream: Box::new(stream),
        }
    }

    #[test]
    fn who_is_no_manager_any_more_is_refused_until_it_has_a_new_certificate() {
        let at = |seconds| Timestamp::from_unix(seconds, 0);
        let mut state = State::default();
        let mut version = 0;
        let mut apply = |state: &mut State, seconds, change| {
            version += 1;
            let command = Command {
                at: at(seconds),
                changes: vec![change],
            };
            state.apply(Version(version), &command).unwrap();
        };
        for change in testing::cluster_changes() {
            apply(&mut state, 10, change);
        }
        let mut node = testing::node(1);
        node.spec.role = Role::Manager;
        node.manager = Some(shoal_types::object::ManagerStatus {
            raft: RaftId(1),
            addr: "10.0.0.1:2377".to_owned(),
        });
        let id = node.id;
        apply(&mut state, 10, Change::CreateNode(Box::new(node)));
        let raft = Purpose::Raft {
            to: RaftId(1),
            lane: RaftLane::Log,
        };
        let judge = |state: &State, purpose, seconds| {
            check_revoked(state, &incoming(id, purpose, at(seconds))).is_ok()
        };
        assert!(judge(&state, raft, 10));
        assert!(judge(&state, raft, 3600), "an interim certificate");

        let known = state.node(&id).unwrap().clone();
        let spec = NodeSpec {
            role: Role::Worker,
            ..known.spec.clone()
        };
        let demote = Change::UpdateNodeSpec {
            id,
            version: known.meta.version,
            spec,
        };
        apply(&mut state, 15, demote);
        assert!(judge(&state, raft, 10), "it is still in the raft group");
        apply(&mut state, 20, Change::SetNodeManager { id, manager: None });
        assert!(!judge(&state, raft, 10));
        assert!(!judge(&state, raft, 3600), "an interim certificate");
        assert!(!judge(&state, Purpose::Api, 10));
        assert!(judge(&state, Purpose::Session, 10), "it still is a worker");
        assert!(judge(&state, raft, 21), "promoted again");

        apply(&mut state, 30, Change::RemoveNode { id });
        assert!(!judge(&state, raft, 21));

        apply(&mut state, 40, Change::ResetClock(at(5)));
        assert!(!judge(&state, raft, 21), "after a clock reset");
    }
}
