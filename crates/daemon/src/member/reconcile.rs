//! Executes the steps of [`shoal_membership::role`]: joining, promotion, demotion and certificate renewal.

use std::{sync::Arc, time::Duration};

use shoal_engine::clock;
use shoal_membership::role::{Assignment, Outcome, Step, View, decide};
use shoal_transport::identity::Validity;
use shoal_types::{RaftId, Timestamp, text::error_chain, wire::MemberRequest};
use tokio::time::{self, Instant};
use tracing::{Instrument, info, info_span, warn};

use super::{
    connector::{Connector, PROBE_TIMEOUT, member_reply},
    error::MemberError,
    local_manager::LocalManager,
    state::Member,
};

/// The interval between reconciliation rounds. It is short, so that agents learn a leader's new address before they are marked
/// as down.
const INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a replacement of the certificate has not helped, because the clocks disagree.
const RENEWAL_PAUSE: Duration = Duration::from_secs(20);

impl Member {
    /// Keeps the certificate, the manager and the node's address up to date, until [`Member::shutdown`].
    pub(crate) fn spawn_reconciler(self: &Arc<Self>) {
        let member = self.clone();
        let run = async move {
            match &member.connector {
                Some(connector) => Reconciler::new(&member, connector).run().await,
                None => member.follow_autolock().await,
            }
        };
        let span = info_span!("member", node.id = %self.node());
        *self.reconciler.lock() = Some(tokio::spawn(run.instrument(span)));
    }

    /// Completes a join by assuming the role that the leader assigned to this node.
    pub(crate) async fn complete_join(&self) -> Result<(), MemberError> {
        let connector = self.connector.as_ref().ok_or(MemberError::Local)?;
        Reconciler::new(self, connector).round(true).await
    }

    /// Applies each change of the autolock setting. With `--local`, nothing else needs to be reconciled.
    async fn follow_autolock(&self) {
        loop {
            if let Err(error) = self.sync_autolock().await {
                let error = error_chain(&error);
                warn!(error, "failed to apply the autolock setting; retrying");
                time::sleep(INTERVAL).await;
            }
            self.autolock_changed().await;
        }
    }
}

struct Reconciler<'a> {
    member: &'a Member,
    connector: &'a Connector,
    started: Instant,
    assignment: Assignment,
    /// The dates of the certificate for which `renew_at` was chosen.
    validity: Validity,
    renew_at: Timestamp,
    /// Until then, the certificate's dates cause no replacement.
    paused_until: Instant,
    /// A manager that was created but not started yet, and its request to join the Raft group.
    created: Option<(LocalManager, MemberRequest)>,
}

impl<'a> Reconciler<'a> {
    fn new(member: &'a Member, connector: &'a Connector) -> Self {
        Self {
            member,
            connector,
            started: Instant::now(),
            assignment: Assignment::default(),
            renew_at: connector.credentials().renew_at(&mut rand::rng()),
            validity: connector.credentials().validity(),
            paused_until: Instant::now(),
            created: None,
        }
    }

    async fn run(mut self) {
        let member = self.member;
        let mut sets = member.parts.agent.watch_assignments();
        // Ignore the current assignments, because they may have been loaded from disk instead of sent by a manager.
        sets.mark_unchanged();
        loop {
            if let Ok(addr) = member.record().data_addr() {
                member.parts.agent.set_data_addr(Some(addr));
            }
            member
                .parts
                .agent
                .set_lost_addr(member.record().lost_addr());
            self.follow_certificate();
            if let Err(error) = self.round(false).await {
                let error = error_chain(&error);
                warn!(
                    error,
                    "failed to update this node's role or certificate; retrying"
                );
            }
            // Cancel-safe: all arms only wait.
            tokio::select! {
                changed = sets.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let Some(set) = sets.borrow_and_update().clone() else { continue };
                    member.save_managers(&set.managers);
                    let is_listed = set.managers.iter().any(|peer| peer.node == member.node());
                    self.assignment.observe(set.role, is_listed, member.manager_state(), self.started.elapsed());
                }
                () = member.autolock_changed() => {}
                () = time::sleep(INTERVAL) => {}
            }
        }
    }

    async fn round(&mut self, is_joining: bool) -> Result<(), MemberError> {
        let member = self.member;
        let (mut previous, mut failure, mut transition) = (None, Ok(()), None);
        loop {
            if transition.is_none() {
                transition = Some(member.transition.lock().await);
            }
            let step = decide(&View {
                is_joining,
                certificate_role: self.connector.credentials().identity().role,
                is_renewal_due: self.is_renewal_time() || self.has_outdated_roots(),
                has_raft_id: member.record().raft.is_some(),
                manager: member.manager_state(),
                assignment: self.assignment,
                now: self.started.elapsed(),
                previous,
            });
            self.assignment.record(step);
            match step {
                Step::Finish => return Ok(()),
                Step::Fail => return failure,
                // Release the lock for these steps. They may wait a long time for a leader, and must not block
                // `--force-new-cluster`.
                Step::ProbeRemoval
                | Step::RenewCertificate
                | Step::SyncAutolock
                | Step::ConfirmGroup
                | Step::UpdateAddress => transition = None,
                _ => {}
            }
            let result = self.execute(step).await;
            let outcome = result.as_ref().err().map(MemberError::outcome);
            previous = Some((step, outcome.unwrap_or(Outcome::Done)));
            failure = result.and(failure);
        }
    }

    /// Gives a manager an interim certificate if it needs one, and schedules the renewal.
    fn follow_certificate(&mut self) {
        if Instant::now() >= self.paused_until
            && let Err(error) = self.member.ensure_valid_certificate(self.connector)
        {
            let error = error_chain(&error);
            warn!(
                error,
                "failed to replace this manager's invalid certificate"
            );
            self.paused_until = Instant::now() + RENEWAL_PAUSE;
        }

        let credentials = self.connector.credentials();
        if credentials.validity() != self.validity {
            self.validity = credentials.validity();
            self.renew_at = credentials.renew_at(&mut rand::rng());
        }
    }

    fn is_renewal_time(&self) -> bool {
        let now = clock::now();
        Instant::now() >= self.paused_until
            && (now >= self.renew_at || self.validity.is_premature(now))
    }

    /// Returns whether a root rotation requires other roots. Stale assignments only cause a needless renewal, because the
    /// roots themselves come from the leader.
    fn has_outdated_roots(&self) -> bool {
        let assignments = self.member.parts.agent.assignments();
        let required = &assignments.extensions.trusted_roots;
        !required.is_empty() && *required != self.connector.trusted_roots()
    }

    async fn execute(&mut self, step: Step) -> Result<(), MemberError> {
        let (member, connector) = (self.member, self.connector);
        let dirs = &member.parts.dirs;
        match step {
            Step::ProbeRemoval => {
                let probe = time::timeout(PROBE_TIMEOUT, connector.request_certificate(None)).await;
                probe.map_err(|_elapsed| MemberError::NoLeader)??;
            }
            Step::ResetManager => {
                warn!(
                    "this manager is no longer in the Raft group; it will rejoin as a new member"
                );
                member.stop_manager().await;
                member.update(|record| record.raft = None)?;
            }
            Step::RenewCertificate => {
                let issued = connector.request_certificate(member.manager()).await?;
                member.install_certificate(connector, issued)?;
                if !connector.credentials().validity().contains(clock::now()) {
                    self.paused_until = Instant::now() + RENEWAL_PAUSE;
                }
                self.follow_certificate();
            }
            Step::SyncAutolock => member.sync_autolock().await?,
            Step::ResumeManager => drop(member.resume_manager().await?),
            Step::CreateManager => self.created = Some(create_manager(member).await?),
            Step::JoinGroup { .. } => {
                let (_, request) = self.created.as_ref().ok_or(MemberError::NoManager)?;
                connector.change_group(request).await?;
            }
            Step::StartManager { is_confirmed } => {
                let (mut local, _) = self.created.take().ok_or(MemberError::NoManager)?;
                local.is_confirmed = is_confirmed;
                member.start_manager(local);
                if is_confirmed {
                    info!("this node is now a manager");
                } else {
                    warn!("failed to join the Raft group, because no leader answered; retrying");
                }
            }
            Step::ConfirmGroup => {
                let record = member.record();
                let raft = record.raft().ok_or(MemberError::NoManager)?;
                let addr = record.advertised()?.to_string();
                connector
                    .change_group(&MemberRequest::Add { raft, addr })
                    .await?;
                info!("this node is now a manager");
                if let Some(local) = &mut *member.local.write() {
                    local.is_confirmed = true;
                }
            }
            Step::Withdraw => connector.withdraw().await,
            Step::DiscardManager => {
                if let Some((local, _)) = self.created.take() {
                    local.shutdown().await;
                    member.update(|record| record.raft = None)?;
                    dirs.erase_raft()?;
                }
            }
            Step::Demote => {
                member.stop_manager().await;
                // Decrypt the keys first, because a worker must be able to start without the unlock key.
                dirs.set_autolock(None, Some(&connector.credentials()))?;
                member.update(|record| record.raft = None)?;
                dirs.erase_raft()?;
                info!("this node is now a worker");
            }
            Step::UpdateAddress => update_address(member, connector).await?,
            Step::Finish | Step::Fail => {}
        }
        Ok(())
    }
}

async fn create_manager(member: &Member) -> Result<(LocalManager, MemberRequest), MemberError> {
    if member.parts.agent.is_in_memory() {
        return Err(MemberError::InMemory);
    }
    let addr = member.record().advertised()?.to_string();
    // If this node was a manager before, erase that Raft state, because it belongs to a different Raft ID.
    member.parts.dirs.erase_raft()?;
    let raft = RaftId(rand::random_range(2..=u64::MAX >> 1));
    let local = member.open_manager(raft, false).await?;
    // Save the Raft ID only after the store exists, because a saved ID without a store is treated as data loss.
    if let Err(error) = member.update(|record| record.raft = Some(raft.0)) {
        local.shutdown().await;
        return Err(error);
    }
    Ok((local, MemberRequest::Add { raft, addr }))
}

/// Notifies the leader if this manager's advertised address differs from the one that the swarm has stored.
async fn update_address(member: &Member, connector: &Connector) -> Result<(), MemberError> {
    let (Some(manager), Ok(addr)) = (member.manager(), member.record().advertised()) else {
        return Ok(());
    };
    let (state, addr) = (manager.control().local_state(), addr.to_string());
    let node = state.node(&member.node());
    let known = node.and_then(|node| node.manager.as_ref());
    let Some(raft) = known.filter(|old| old.addr != addr).map(|old| old.raft) else {
        return Ok(());
    };
    let request = MemberRequest::Move { raft, addr };
    match member_reply(manager.answer_member(request.clone()).await) {
        Ok(result) => result,
        Err(_leader) => connector.change_group(&request).await,
    }
}
