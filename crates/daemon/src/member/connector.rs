//! Connections to other nodes, and questions to the leader.

use std::{sync::Arc, time::Duration};

use shoal_transport::{
    cluster::{self, ClusterTls},
    dial::{self, Dialer, Managers},
    identity::Credentials,
};
use shoal_types::wire::{ManagerPeer, MemberAnswer, MemberRequest, Purpose};
use tokio::{
    sync::watch,
    time::{self, Instant},
};

use super::{ASK_TIMEOUT, error::MemberError};

/// How long a question that only the leader answers may look for it.
const ELECTION_PATIENCE: Duration = Duration::from_secs(15);
const ELECTION_PAUSE: Duration = Duration::from_millis(200);

/// What makes connections to other nodes.
#[derive(Clone)]
pub(crate) struct Links {
    pub(crate) tls: ClusterTls,
    pub(crate) managers: Managers,
    pub(super) dialer: Dialer,
    pub(super) credentials: Arc<watch::Sender<Credentials>>,
}

impl Links {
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

    /// Asks the leader, wherever it is, one question.
    pub(super) async fn ask<Q, A>(
        &self,
        purpose: Purpose,
        question: &Q,
        elsewhere: impl Fn(&A) -> Option<Option<ManagerPeer>>,
    ) -> Result<A, MemberError>
    where
        Q: serde::Serialize + Sync,
        A: serde::de::DeserializeOwned,
    {
        // Each hop names a better-informed manager. Where there is none, one is being elected.
        let patience = Instant::now() + ELECTION_PATIENCE;
        loop {
            let asked = async {
                let stream = self.dialer.dial_for(purpose).await?;
                let answer = cluster::ask(stream, question, ASK_TIMEOUT).await?;
                Ok::<A, MemberError>(answer)
            };
            let error = match asked.await {
                Ok(answer) => match elsewhere(&answer) {
                    None => return Ok(answer),
                    Some(leader) => {
                        self.managers.prefer(leader);
                        MemberError::NoLeader
                    }
                },
                // The question was not put, so it may be put again.
                Err(error @ MemberError::Dial(_)) => error,
                Err(error) => return Err(error),
            };
            if Instant::now() >= patience {
                return Err(error);
            }
            time::sleep(ELECTION_PAUSE).await;
        }
    }

    pub(super) async fn ask_member(&self, request: MemberRequest) -> Result<(), MemberError> {
        let elsewhere = |answer: &MemberAnswer| match answer {
            MemberAnswer::Elsewhere { leader } => Some(leader.clone()),
            _ => None,
        };
        match self.ask(Purpose::Member, &request, elsewhere).await? {
            MemberAnswer::Done => Ok(()),
            MemberAnswer::Refused { reason } => Err(MemberError::Refused(reason)),
            MemberAnswer::Elsewhere { .. } => Err(MemberError::NoLeader),
        }
    }
}
