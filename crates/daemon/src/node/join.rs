//! Joining a swarm, also one whose managers do not answer yet.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use shoal_transport::{backoff::Backoff, identity::Credentials};
use shoal_types::spec::Role;
use tokio::time;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{Attempt, JoinError, Node};
use crate::{
    address::CLUSTER_PORT,
    home::{HomeError, Membership},
    joining::{Admission, Joining},
    member::{Member, MemberError},
    place::Place,
    translate,
};

/// Between two attempts to join a swarm whose managers do not answer.
const AGAIN: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

impl Node {
    /// Makes this node one of an existing swarm. When no manager answers, it goes on trying after this has returned.
    pub(crate) async fn join(&self, joining: Joining) -> Result<Role, JoinError> {
        // The newest attempt counts, also if another one has begun to go on in the background while this one waited.
        self.end_attempt()?;
        let _changing = self.inner.changing.lock().await;
        self.end_attempt()?;
        if let Some(member) = self.member() {
            let found = member.find_managers(&joining.remotes, &joining.token).await;
            return match found {
                Ok(role) => role.ok_or(JoinError::AlreadyMember),
                Err(MemberError::Refused(reason)) => Err(JoinError::Refused(reason)),
                Err(error) => Err(JoinError::Unreachable(translate::chain(&error))),
            };
        }
        let asking = joining.ask(self.inner.parts.agent.description());
        let Some(asked) = self.inner.ending.run_until_cancelled(asking).await else {
            return Err(JoinError::Later("this daemon ends".to_owned()));
        };
        match asked {
            Ok(admission) => {
                let role = self.take_part(joining.place, admission).await?;
                if self.member().is_some_and(|member| member.awaits_place()) {
                    return Err(JoinError::Later(MemberError::NoLeader.to_string()));
                }
                Ok(role)
            }
            Err(JoinError::Unreachable(why)) => {
                joining.remember(&self.inner.parts.home)?;
                self.go_on_joining(joining, why.clone());
                Err(JoinError::Later(why))
            }
            Err(error) => Err(error),
        }
    }

    /// What goes on in the background when this node is to join a swarm whose managers do not answer.
    pub(crate) fn attempt(&self) -> Option<Attempt> {
        let attempt = self.inner.attempt.read();
        attempt.as_ref().map(|(attempt, _)| attempt.clone())
    }

    fn set_attempt(&self, attempt: Option<(Attempt, CancellationToken)>) {
        *self.inner.attempt.write() = attempt;
    }

    /// Ends and forgets the join that goes on in the background; tells whether there was one.
    pub(super) fn end_attempt(&self) -> Result<bool, HomeError> {
        let was_there = {
            let mut attempt = self.inner.attempt.write();
            if let Some((_, stop)) = &*attempt {
                stop.cancel();
            }
            attempt.take().is_some()
        };
        Joining::forget(&self.inner.parts.home)?;
        Ok(was_there)
    }

    pub(super) fn go_on_joining(&self, joining: Joining, why: String) {
        info!(managers = ?joining.remotes, why, "joining the swarm goes on in the background");
        let stop = CancellationToken::new();
        self.set_attempt(Some((Attempt::Waits(why), stop.clone())));
        let node = self.clone();
        tokio::spawn(async move { node.keep_joining(joining, stop).await });
    }

    async fn keep_joining(&self, joining: Joining, stop: CancellationToken) {
        let parts = &self.inner.parts;
        let mut backoff = Backoff::new(AGAIN.0, AGAIN.1);
        let refused = loop {
            let pause = backoff.next(&mut rand::rng());
            let asking = async {
                time::sleep(pause).await;
                joining.ask(parts.agent.description()).await
            };
            // Nothing on this node changes by it.
            let Some(asked) = stop.run_until_cancelled(asking).await else {
                return;
            };
            match asked {
                Ok(admission) => {
                    let _changing = self.inner.changing.lock().await;
                    if stop.is_cancelled() || self.member().is_some() {
                        return;
                    }
                    match self.take_part(joining.place.clone(), admission).await {
                        Ok(_role) => return,
                        Err(error) => break error,
                    }
                }
                // An interface may still be on its way up.
                Err(error @ (JoinError::Unreachable(_) | JoinError::Address(_))) => {
                    self.go_on_with(&stop, Attempt::Waits(translate::chain(&error)));
                }
                Err(error) => break error,
            }
        };
        let why = translate::chain(&refused);
        warn!(error = why, "this node could not join the swarm");
        self.go_on_with(&stop, Attempt::Refused(why));
    }

    /// Notes how the attempt with this token stands, unless it was ended meanwhile.
    fn go_on_with(&self, stop: &CancellationToken, attempt: Attempt) {
        let mut current = self.inner.attempt.write();
        if !stop.is_cancelled() {
            *current = Some((attempt, stop.clone()));
        }
    }

    /// Becomes what the managers have taken this node for. Only while `changing` is held.
    async fn take_part(&self, place: Place, admission: Admission) -> Result<Role, JoinError> {
        let parts = &self.inner.parts;
        parts.home.forget_swarm()?;
        let joined = self.begin(place, admission).await;
        if joined.is_err() {
            parts.agent.set_data_addr(None);
            parts.home.forget_swarm()?;
        }
        let (member, role) = joined?;
        member.keep();
        self.set_member(Some(member));
        self.end_attempt()?;
        Ok(role)
    }

    async fn begin(
        &self,
        place: Place,
        admission: Admission,
    ) -> Result<(Arc<Member>, Role), JoinError> {
        let parts = &self.inner.parts;
        let Admission {
            node,
            key,
            accepted,
        } = admission;
        let role = accepted.role;
        let credentials = Credentials::new(key, accepted.certificate, accepted.root_certificate)
            .map_err(MemberError::from)?;
        parts.home.save_credentials(&credentials)?;
        let any = SocketAddr::from(([0, 0, 0, 0], CLUSTER_PORT));
        let membership = Membership {
            node,
            raft: None,
            listen: place.listen.or(Some(any)),
            advertise: place.advertise,
            data_path: place.data_path,
            managers: accepted.managers,
        };
        parts.home.remember(&membership)?;
        let member = Member::start(parts.clone(), membership, Some(credentials)).await?;
        if role == Role::Manager
            && let Err(error) = member.join_managers().await
        {
            member.shutdown().await;
            parts.agent.leave().await;
            return Err(error.into());
        }
        info!(node.id = %node, role = role.as_str(), "joined the swarm");
        Ok((member, role))
    }
}
