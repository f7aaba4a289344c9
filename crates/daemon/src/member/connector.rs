//! Connections to the managers, and requests to their leader.

use std::{sync::Arc, time::Duration};

use shoal_backoff::Backoff;
use shoal_manager::Manager;
use shoal_membership::role::Outcome;
use shoal_transport::{
    ca,
    cluster::{self, ClusterTls},
    dial::{self, Dialer, Managers},
    identity::{Credentials, NodeKey},
};
use shoal_types::{
    text::error_chain,
    wire::{
        Accepted, Farewell, JoinAnswer, ManagerPeer, MemberAnswer, MemberRequest, Purpose,
        RenewRequest,
    },
};
use tokio::{
    sync::watch,
    time::{self, Instant},
};
use tracing::warn;

use super::error::MemberError;

/// The timeout for one request to a manager.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for a request that only checks whether a manager is there.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request waits for a leader to be elected.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);
const ELECTION_POLL: Duration = Duration::from_millis(200);
/// The timeout for notifying the leader of a shutdown. It is short so that it does not delay the exit. If the notification is
/// lost, the leader notices the missing heartbeats instead.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);
const FAREWELL_REDIRECTS: usize = 3;
/// How long, and with what backoff, the node keeps asking the leader to forget a failed join.
const WITHDRAW_TIMEOUT: Duration = Duration::from_hours(1);
const WITHDRAW_BACKOFF: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));
/// The number of refusals after which the node stops asking the leader to forget a failed join. A refusal is ambiguous, because
/// another membership change may be in progress, or the node may be removed already.
const WITHDRAW_REFUSALS: u32 = 5;

/// Opens connections with the node's current certificate.
#[derive(Clone)]
pub(crate) struct Connector {
    pub(super) tls: ClusterTls,
    pub(super) managers: Managers,
    pub(super) dialer: Dialer,
    pub(super) credentials: Arc<watch::Sender<Credentials>>,
}

impl Connector {
    pub(super) fn new(credentials: Credentials) -> Self {
        let (credentials, current) = watch::channel(credentials);
        let tls = ClusterTls::new(current);
        let (dialer, managers) = dial::remote(tls.clone());
        Self {
            tls,
            managers,
            dialer,
            credentials: Arc::new(credentials),
        }
    }

    pub(crate) fn credentials(&self) -> Credentials {
        self.credentials.borrow().clone()
    }

    /// Returns the fingerprints of the trusted root certificates.
    pub(super) fn trusted_roots(&self) -> Vec<String> {
        let credentials = self.credentials();
        let roots = credentials.trusted_roots().into_iter();
        roots.map(ca::fingerprint).collect()
    }

    /// Requests a certificate for a new key. The certificate carries the role that the leader currently assigns. `local`
    /// is the node's own manager, which is asked first: a leader may be unable to reach its own advertised address.
    pub(super) async fn request_certificate(
        &self,
        local: Option<Manager>,
    ) -> Result<(NodeKey, Accepted), MemberError> {
        let (key, request) = renew_request();
        if let Some(manager) = local
            && let Ok(accepted) = renew_reply(manager.answer_renewal(request.clone()).await)
        {
            return Ok((key, accepted?));
        }
        let accepted = self.ask_leader(Purpose::Renew, &request, renew_reply);
        Ok((key, accepted.await?))
    }

    /// Asks the leader to change the Raft group.
    pub(super) async fn change_group(&self, request: &MemberRequest) -> Result<(), MemberError> {
        self.ask_leader(Purpose::Member, request, member_reply)
            .await
    }

    /// Sends a request, following redirects until it reaches the leader.
    async fn ask_leader<Q, A, T>(
        &self,
        purpose: Purpose,
        request: &Q,
        read: fn(A) -> Reply<T>,
    ) -> Result<T, MemberError>
    where
        Q: serde::Serialize + Sync,
        A: serde::de::DeserializeOwned,
    {
        let deadline = Instant::now() + ELECTION_TIMEOUT;
        loop {
            let error = match self.dialer.dial_for(purpose).await {
                Ok(stream) => match read(cluster::ask(stream, request, REQUEST_TIMEOUT).await?) {
                    Ok(result) => return result,
                    Err(leader) => {
                        self.managers.prefer(leader);
                        MemberError::NoLeader
                    }
                },
                // The request was not sent, so it is safe to repeat.
                Err(error) => error.into(),
            };
            if Instant::now() >= deadline {
                return Err(error);
            }
            time::sleep(ELECTION_POLL).await;
        }
    }

    /// Notifies the leader that this node is about to stop its heartbeats. `local` is the node's own manager.
    pub(super) async fn send_farewell(
        &self,
        local: Option<Manager>,
        farewell: Farewell,
    ) -> Result<(), MemberError> {
        let send = async {
            let mut reply = match local {
                Some(manager) => member_reply(manager.answer_farewell(farewell).await),
                None => Err(None),
            };
            for _ in 0..FAREWELL_REDIRECTS {
                let Err(leader) = &mut reply else { break };
                if leader.is_some() {
                    self.managers.prefer(leader.take());
                }
                let stream = self.dialer.dial_for(Purpose::Farewell).await?;
                reply = member_reply(cluster::ask(stream, &farewell, FAREWELL_TIMEOUT).await?);
            }
            reply.unwrap_or(Err(MemberError::NoLeader))
        };
        let sent = time::timeout(FAREWELL_TIMEOUT, send).await;
        sent.unwrap_or(Err(MemberError::NoLeader))
    }

    /// Asks the leader to forget a node whose join failed. If that fails too, it is retried in the background.
    pub(super) async fn withdraw(&self) {
        let Err(mut error) = self.change_group(&MemberRequest::Leave).await else {
            return;
        };
        let (connector, node) = (self.clone(), self.credentials().identity().node);
        tokio::spawn(async move {
            let mut backoff = Backoff::new(WITHDRAW_BACKOFF.0, WITHDRAW_BACKOFF.1);
            let deadline = Instant::now() + WITHDRAW_TIMEOUT;
            let mut refusals = 0;
            loop {
                refusals += u32::from(error.outcome() == Outcome::Refused);
                let reason = error_chain(&error);
                if refusals >= WITHDRAW_REFUSALS || Instant::now() >= deadline {
                    warn!(node.id = %node, error = reason, "failed to remove this node from the swarm after its join failed; if the swarm lists this node, remove it with \"node rm\"");
                    return;
                }
                warn!(node.id = %node, error = reason, "failed to remove this node from the swarm after its join failed; retrying");
                let pause = backoff.next_jittered(&mut rand::rng());
                time::sleep(pause).await;
                match connector.change_group(&MemberRequest::Leave).await {
                    Ok(()) => return,
                    Err(next) => error = next,
                }
            }
        });
    }
}

/// Generates a key, and the request for its certificate.
pub(super) fn renew_request() -> (NodeKey, RenewRequest) {
    let key = NodeKey::generate();
    let signing_request = key.signing_request();
    (key, RenewRequest { signing_request })
}

/// A manager's reply. `Ok` holds the leader's result. `Err` means that the manager is not the leader, and holds the leader if
/// the manager knows it.
type Reply<T> = Result<Result<T, MemberError>, Option<ManagerPeer>>;

fn renew_reply(answer: JoinAnswer) -> Reply<Accepted> {
    match answer {
        JoinAnswer::Accepted(accepted) => Ok(Ok(*accepted)),
        JoinAnswer::Refused { reason } => Ok(Err(MemberError::Refused(reason))),
        JoinAnswer::Elsewhere { leader } => Err(leader),
    }
}

pub(super) fn member_reply(answer: MemberAnswer) -> Reply<()> {
    match answer {
        MemberAnswer::Done => Ok(Ok(())),
        MemberAnswer::Refused { reason } => Ok(Err(MemberError::Refused(reason))),
        MemberAnswer::Elsewhere { leader } => Err(leader),
    }
}
