//! The requests of `shoal project follow`, `sync` and `unfollow`. They run on the leader.

use shoal_raft_store::State;
use shoal_types::{
    Timestamp,
    git::{DeployKey, Transport},
    object::{FollowedGit, Following},
    unattended::{Job, Report},
};

use super::{
    attempt,
    manual::{self, Consent},
    plan::Poll,
    run,
};
use crate::{
    Control, ControlError, FollowIo,
    backups::commit,
    projects::following::{all, check_may_update, edit, is_followed, of},
};

const MAX_RECORDS: usize = 500;

impl Control {
    fn follow_io(&self) -> Result<&dyn FollowIo, ControlError> {
        let io = self.hub.follow.io.get().map(|io| &**io);
        io.ok_or_else(|| ControlError::precondition("this manager cannot follow repositories"))
    }

    /// Returns when this manager last polled the repository of `stack` with success.
    pub fn follow_checked_at(&self, stack: &str) -> Option<Timestamp> {
        self.hub.follow.checked_at.lock().get(stack).copied()
    }

    /// Returns the end of the output of the running deployment of `stack`.
    pub fn follow_output(&self, stack: &str) -> String {
        self.follow_io()
            .map(|io| io.output(stack))
            .unwrap_or_default()
    }

    /// Records that `name` has asked for the deployment of `revision`, for its entry in the history.
    pub fn note_follow_request(&self, stack: &str, revision: &str, name: &str, has_decided: bool) {
        let (mut requests, state) = (self.hub.follow.requests.lock(), self.store.state());
        requests.retain(|stack, _| is_followed(&state, stack));
        if has_decided
            || requests
                .get(stack)
                .is_none_or(|(known, _)| known != revision)
        {
            requests.insert(stack.to_owned(), (revision.to_owned(), name.to_owned()));
        }
    }

    /// Returns the name of the user that has requested the running deployment of `stack`.
    pub fn follow_requester(&self, stack: &str) -> Option<String> {
        let running =
            attempt::short_id(&of(&self.store.state(), stack)?.attempt.as_ref()?.revision);
        let (revision, name) = self.hub.follow.requests.lock().get(stack)?.clone();
        (revision == running && !name.is_empty()).then_some(name)
    }

    /// Plans the deployment that [`Self::sync`] would cause, and changes nothing.
    pub async fn plan_sync(&self, stack: &str) -> Result<Report, ControlError> {
        let state = self.state().await?;
        check_may_update(&state, stack)?;
        let Some((following, git)) =
            of(&state, stack).and_then(|own| Some((own, own.git.as_ref()?)))
        else {
            return Err(ControlError::precondition(format!(
                "{stack} follows no repository: run shoal project follow URL"
            )));
        };

        let mut job = Job {
            plan_only: true,
            ..attempt::checkout_job(&state, stack, git)
        };
        job.is_first |= crate::projects::following::pause_of(&state, following).is_some();
        Ok(run::deploy(self.follow_io()?, job, &git.grant, Some(git)).await)
    }

    /// Adds the credentials that `git` lacks. Returns the fingerprint of a host key that is new.
    pub async fn complete_credentials(
        &self,
        stack: &str,
        git: &mut FollowedGit,
    ) -> Result<String, ControlError> {
        let state = self.state().await?;
        check_may_update(&state, stack)?;
        if let Some(preview) = of(&state, stack).and_then(|own| own.preview.as_ref()) {
            return Err(ControlError::precondition(format!(
                "{stack} is a preview, whose settings are those of {}",
                preview.project
            )));
        }
        if of(&state, stack).is_none() && all(&state).count() >= MAX_RECORDS {
            return Err(ControlError::precondition(format!(
                "{MAX_RECORDS} projects get automatic updates, which is the limit: unfollow some"
            )));
        }

        inherit(&state, stack, git);
        let mut fingerprint = String::new();
        if git.source.transport() != Transport::Ssh {
            return Ok(fingerprint);
        }

        if git.credentials.host_key.is_none() {
            let found = self.follow_io()?.host_key(&git.source).await;
            let found = found.map_err(ControlError::precondition)?;
            (git.credentials.host_key, fingerprint) = (Some(found.key), found.fingerprint);
        }
        if git.credentials.key.is_none() {
            git.credentials.key = self.deploy_key(stack).await?;
        }
        Ok(fingerprint)
    }

    /// The key is stored at once, because the user authorizes it between two commands.
    async fn deploy_key(&self, stack: &str) -> Result<Option<DeployKey>, ControlError> {
        // A forge may accept a key for only one repository, so a project that moves gets a new one.
        let unused = |own: &Following| {
            own.deploy_key.clone().filter(|key| {
                own.git
                    .iter()
                    .all(|git| git.credentials.key.as_ref() != Some(key))
            })
        };
        let stored = || unused(of(&self.store.state(), stack)?);
        if stored().is_none() {
            let key = self
                .follow_io()?
                .generate_key()
                .await
                .map_err(ControlError::precondition)?;
            commit(&self.store, &|state| {
                Ok(edit(state, stack, |own| {
                    own.deploy_key = unused(own).or_else(|| Some(key.clone()));
                }))
            })
            .await?;
        }
        Ok(stored())
    }

    /// Plans the deployment of `commit`, or of the newest one if that is empty, and changes nothing.
    pub async fn plan_follow(
        &self,
        stack: &str,
        git: &FollowedGit,
        commit: String,
    ) -> Result<Report, ControlError> {
        let job = Job {
            plan_only: true,
            expected: commit,
            is_first: true,
            ..attempt::checkout_job(&self.store.state(), stack, git)
        };
        Ok(run::deploy(self.follow_io()?, job, &git.grant, Some(git)).await)
    }

    pub async fn follow(
        &self,
        stack: &str,
        git: &FollowedGit,
        consent: &Consent,
    ) -> Result<(), ControlError> {
        let refs = self.follow_io()?.refs(&git.source, &git.credentials).await;
        let found = refs.and_then(|refs| {
            Ok((
                git.source.resolved(&refs)?,
                refs.commit(&git.source.reference)?,
            ))
        });
        let (source, head) = found.map_err(ControlError::precondition)?;
        let git = &FollowedGit {
            source,
            ..git.clone()
        };

        commit(&self.store, &|state| {
            check_may_update(state, stack)?;
            manual::check_pipeline(state, stack, git)?;
            Ok(manual::follow(state, stack, git, &head, consent))
        })
        .await
    }

    pub async fn unfollow(&self, stack: &str) -> Result<(), ControlError> {
        self.state().await?;
        commit(&self.store, &|state| Ok(manual::unfollow(state, stack))).await
    }

    /// Polls now, and applies `consent`. The leader's loop then deploys what is due.
    pub async fn sync(&self, stack: &str, consent: &Consent) -> Result<(), ControlError> {
        let mut state = self.state().await?;
        check_may_update(&state, stack)?;
        if !is_followed(&state, stack) {
            return Err(ControlError::precondition(format!(
                "{stack} follows nothing: run shoal project follow URL"
            )));
        }

        // If an earlier poll ends meanwhile, it is unknown which of the two saw the newer commit.
        while let Some((git, head)) =
            of(&state, stack).and_then(|own| Some((own.git.clone()?, own.newest().to_owned())))
        {
            let refs = self.follow_io()?.refs(&git.source, &git.credentials).await;
            let refs = refs.map_err(ControlError::precondition)?;
            let newest = refs
                .commit(&git.source.reference)
                .map_err(ControlError::precondition)?;
            let poll = Poll {
                git,
                heads: vec![(stack.to_owned(), head)],
            };
            run::record_poll(&self.store, &self.hub, &poll, &Ok(refs)).await?;

            state = self.store.state();
            if of(&state, stack).is_some_and(|own| own.newest() == newest) {
                break;
            }
        }

        let now = run::now(&self.store, &self.hub).wall;
        commit(&self.store, &|state| {
            manual::sync(state, stack, consent, now)
        })
        .await
    }
}

/// Keeps the project's credentials for the same repository. Projects in one repository also share
/// a generated key, so that one poll serves them all.
fn inherit(state: &State, stack: &str, git: &mut FollowedGit) {
    let own = of(state, stack).map(|own| (stack, own));
    for (name, following) in own.into_iter().chain(all(state)) {
        let other = following.git.as_ref();
        let Some(other) = other.filter(|other| other.source.url == git.source.url) else {
            continue;
        };

        let (is_own, known) = (name == stack, other.credentials.clone());
        let new = &mut git.credentials;
        new.key = new
            .key
            .take()
            .or_else(|| known.key.filter(|key| is_own || !key.public.is_empty()));
        new.login = new.login.take().or_else(|| known.login.filter(|_| is_own));
        new.host_key = new.host_key.take().or(known.host_key);
    }
}
