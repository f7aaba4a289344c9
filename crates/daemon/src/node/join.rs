//! `swarm join`, which continues in the background while no manager answers.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use shoal_backoff::Backoff;
use shoal_membership::role::ManagerState;
use shoal_transport::identity::Credentials;
use shoal_types::text::error_chain;
use tokio::time;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{
    admission::{Admission, JoinParams},
    error::JoinError,
    state::{Node, PendingJoin},
};
use crate::{
    address::DEFAULT_LISTEN,
    advertise::Addresses,
    member::{Member, MemberError},
    record::MemberRecord,
};

/// The shortest and the longest pause between background attempts.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

impl Node {
    /// Joins an existing swarm. [`JoinError::Pending`] means that the attempt continues in the background.
    pub(crate) async fn join(self: &Arc<Self>, params: JoinParams) -> Result<(), JoinError> {
        // The newest join takes precedence. Cancel any join that moved to the background while this one waited for the lock.
        self.cancel_pending_join()?;
        let _operation = self.operation.lock().await;
        self.cancel_pending_join()?;
        if let Some(member) = self.member() {
            return match member
                .rejoin(params.addresses, &params.remotes, &params.token)
                .await
            {
                Ok(true) => Ok(()),
                Ok(false) => Err(JoinError::AlreadyMember),
                Err(MemberError::Refused(reason)) => Err(JoinError::Refused(reason)),
                Err(MemberError::Address(error)) => Err(JoinError::Address(error)),
                Err(error) => Err(JoinError::Unreachable(error_chain(&error))),
            };
        }

        self.is_joining.store(true, Ordering::Release);
        let joined = self.attempt_join(params).await;
        self.is_joining.store(false, Ordering::Release);
        joined
    }

    /// Makes the first attempt of a join. The caller holds the `operation` lock.
    async fn attempt_join(self: &Arc<Self>, params: JoinParams) -> Result<(), JoinError> {
        let request = params.request_admission(self.parts.agent.description());
        let admission = match self.stopping.run_until_cancelled(request).await {
            None => return Err(JoinError::Pending("the daemon is stopping".to_owned())),
            Some(Err(JoinError::Unreachable(reason))) => {
                params.save(&self.parts.dirs)?;
                self.join_in_background(params, reason.clone());
                return Err(JoinError::Pending(reason));
            }
            Some(result) => result?,
        };
        let member = self.become_member(params.addresses, admission).await?;
        if member.manager_state() == ManagerState::Unconfirmed {
            return Err(JoinError::Pending(MemberError::NoLeader.to_string()));
        }
        Ok(())
    }

    pub(super) fn join_in_background(self: &Arc<Self>, params: JoinParams, reason: String) {
        info!(managers = ?params.remotes, reason, "joining the swarm in the background");
        let cancel = CancellationToken::new();
        *self.pending.write() = Some((PendingJoin::Retrying(reason), cancel.clone()));
        let node = self.clone();
        tokio::spawn(async move {
            if let Err(error) = node.retry_join(params, &cancel).await {
                let error = error_chain(&error);
                warn!(error, "failed to join the swarm");
                node.update_pending(&cancel, PendingJoin::Failed(error));
            }
        });
    }

    async fn retry_join(
        &self,
        params: JoinParams,
        cancel: &CancellationToken,
    ) -> Result<(), JoinError> {
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        let admission = loop {
            let pause = backoff.next_jittered(&mut rand::rng());
            let request = async {
                time::sleep(pause).await;
                params
                    .request_admission(self.parts.agent.description())
                    .await
            };
            match cancel.run_until_cancelled(request).await {
                None => return Ok(()),
                // An address may be missing because its interface is still coming up.
                Some(Err(error @ (JoinError::Unreachable(_) | JoinError::Address(_)))) => {
                    self.update_pending(cancel, PendingJoin::Retrying(error_chain(&error)));
                }
                Some(result) => break result?,
            }
        };
        let _operation = self.operation.lock().await;
        if !cancel.is_cancelled() && self.member().is_none() {
            self.become_member(params.addresses, admission).await?;
        }
        Ok(())
    }

    /// Records the state of a background join, unless it was cancelled.
    fn update_pending(&self, cancel: &CancellationToken, join: PendingJoin) {
        let mut pending = self.pending.write();
        if !cancel.is_cancelled() {
            *pending = Some((join, cancel.clone()));
        }
    }

    /// Starts the membership that the managers granted. The caller holds the `operation` lock.
    async fn become_member(
        &self,
        addresses: Addresses,
        admission: Admission,
    ) -> Result<Arc<Member>, JoinError> {
        self.parts.dirs.erase_swarm()?;
        let started = self.start_member(addresses, admission).await;
        if started.is_err() {
            self.roll_back()?;
        }
        let member = started?;
        self.set_member(Some(member.clone()));
        self.cancel_pending_join()?;
        Ok(member)
    }

    async fn start_member(
        &self,
        mut addresses: Addresses,
        admission: Admission,
    ) -> Result<Arc<Member>, MemberError> {
        let (node, key, accepted) = (admission.node, admission.key, admission.accepted);
        let credentials = Credentials::new(key, accepted.certificate, accepted.root_certificate)?;
        self.parts.dirs.save_credentials(&credentials)?;
        addresses.listen.get_or_insert(DEFAULT_LISTEN);
        let record = MemberRecord::new(node, None, addresses, accepted.managers);
        self.parts.dirs.save_record(&record)?;
        let member = Member::start(self.parts.clone(), record, Some(credentials)).await?;
        if let Err(error) = member.complete_join().await {
            member.shutdown().await;
            self.parts.agent.leave().await;
            return Err(error);
        }
        info!(node.id = %node, role = accepted.role.as_str(), "joined the swarm");
        Ok(member)
    }
}
