//! The leader's loop that talks to forges. It may be dropped at any await.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use shoal_forge::{Forge, ForgeError};
use shoal_raft_store::{State, Store};
use shoal_transport::clock;
use shoal_types::{
    Timestamp,
    forge::{ForgeAccount, PullRequest},
    object::{FollowedGit, Following},
    unattended::Inputs,
};
use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::{
    previews::{self, MAX_PREVIEWS, Trust},
    status::{self, Statuses},
};
use crate::{
    backups::commit,
    hub::Hub,
    projects::{
        deployments,
        follow::{
            MAX_QUIET_ERRORS,
            gate::{self, Checks},
        },
        following::{self, edit},
        stack_record::epoch,
        stacks,
    },
};

const TICK: Duration = Duration::from_secs(1);
/// The delay before a pass. Commits that arrive meanwhile share it.
const COMMIT_DELAY: Duration = Duration::from_millis(100);
/// The time until the next request for checks that have changed. It doubles up to the second value.
const CHECK_PAUSES: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(15));
/// The same for a request that has failed.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_mins(15));
/// GitHub also limits the requests that run at one time.
const MAX_PASSES: usize = 8;

/// The parts of a pass. Each has its own schedule, so that a missing permission stops only one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Duty {
    Gate,
    Statuses,
    Previews,
}

/// What one leader remembers about a duty. It only delays work.
#[derive(Debug, Default)]
struct Memory {
    ended_at: Timestamp,
    pause: Duration,
    errors: u32,
    /// The settings and the token of the last pass. A change of either ends a delay.
    basis: Option<(FollowedGit, Option<ForgeAccount>)>,
    checks: Checks,
    /// The number of passes that have found those checks.
    repeats: u32,
    inputs: BTreeMap<String, Option<Inputs>>,
}

/// Runs for one term of leadership.
pub(crate) async fn run(store: &Store, hub: &Hub) {
    let mut clients: Vec<(ForgeAccount, Arc<Forge>)> = Vec::new();
    let mut memories = BTreeMap::<(String, Duty), Memory>::new();
    let (mut running, mut passes) = (BTreeSet::new(), FuturesUnordered::new());
    let mut states = store.watch();

    loop {
        states.mark_unchanged();
        let (state, now) = (store.state(), hub.clock.steady());
        clients.retain(|(account, _)| following::forges(&state).contains(account));
        memories.retain(|(stack, _), _| following::of(&state, stack).is_some());

        // After a restore of the managers, the records may describe projects that have since changed.
        let is_current = !stacks::has_node_ahead(&state) && !state.is_drill();
        let records =
            following::all(&state).filter(|(_, own)| is_current && own.epoch == epoch(&state));
        for (stack, following) in records {
            let Some(git) = &following.git else { continue };
            let forge = following::forge_of(&state, &git.source);
            for duty in [Duty::Gate, Duty::Statuses, Duty::Previews] {
                let key = (stack.to_owned(), duty);
                if running.len() >= MAX_PASSES
                    || running.contains(&key)
                    || !is_needed(&state, stack, following, duty)
                {
                    continue;
                }
                let memory = memories.entry(key.clone()).or_default();
                if !memory.is_due(following, forge.map(|own| own.0), duty, now) {
                    continue;
                }

                let pass = Pass {
                    store,
                    hub,
                    stack: stack.to_owned(),
                    git: git.clone(),
                    forge: forge.and_then(|(account, path)| {
                        Some((client(&mut clients, account)?, path.to_owned()))
                    }),
                };
                let mut memory = std::mem::take(memory);
                memory.basis = Some((git.clone(), forge.map(|own| own.0.clone())));
                running.insert(key.clone());
                passes.push(Box::pin(async move {
                    pass.perform(duty, &mut memory).await;
                    (key, memory)
                }));
            }
        }

        let has_records = following::all(&state).next().is_some();
        drop(state);
        // The passes run only while they are polled, so the delay is part of its branch.
        tokio::select! {
            Some((key, memory)) = passes.next() => {
                running.remove(&key);
                memories.insert(key, memory);
            }
            is_open = async {
                let is_open = states.changed().await.is_ok();
                sleep(COMMIT_DELAY).await;
                is_open
            } => if !is_open { return },
            () = sleep(TICK), if has_records => {}
        }
    }
}

fn is_needed(state: &State, stack: &str, following: &Following, duty: Duty) -> bool {
    let git = following.git.as_ref();
    let has_forge = git.is_some_and(|git| following::forge_of(state, &git.source).is_some());
    match duty {
        Duty::Gate => !following.gate.waiting.is_empty() && following.pause.is_none(),
        Duty::Statuses => has_forge && !status::missing(state, stack, following).is_empty(),
        Duty::Previews => {
            git.is_some_and(|git| git.pipeline.has_previews)
                || previews::is_orphan(state, following)
        }
    }
}

/// A client keeps the responses with which it can ask whether anything has changed.
fn client(
    clients: &mut Vec<(ForgeAccount, Arc<Forge>)>,
    account: &ForgeAccount,
) -> Option<Arc<Forge>> {
    if let Some((_, client)) = clients.iter().find(|(own, _)| own == account) {
        return Some(client.clone());
    }
    let client = Arc::new(Forge::new(account.kind, &account.url, &account.token.0).ok()?);
    clients.push((account.clone(), client.clone()));
    Some(client)
}

impl Memory {
    fn is_due(
        &self,
        following: &Following,
        forge: Option<&ForgeAccount>,
        duty: Duty,
        now: Timestamp,
    ) -> bool {
        let basis = self
            .basis
            .as_ref()
            .map(|(git, forge)| (Some(git), forge.as_ref()));
        let is_asked = duty == Duty::Gate && following.gate.is_stale;
        // A stored error ends the request, so each `sync` is worth one attempt.
        let is_fresh = self.errors == 0 || self.errors > MAX_QUIET_ERRORS;
        let is_urgent = (is_asked && is_fresh) || basis != Some((following.git.as_ref(), forge));
        let pause = if is_urgent {
            Duration::ZERO
        } else {
            self.pause
        };
        self.basis.is_none() || now.since(self.ended_at) >= pause.max(COMMIT_DELAY)
    }
}

struct Pass<'a> {
    store: &'a Store,
    hub: &'a Hub,
    stack: String,
    git: FollowedGit,
    /// The client, and the repository's path.
    forge: Option<(Arc<Forge>, String)>,
}

impl Pass<'_> {
    async fn perform(&self, duty: Duty, memory: &mut Memory) {
        let result = match duty {
            Duty::Gate => Box::pin(self.gate(memory)).await,
            Duty::Statuses => Box::pin(self.statuses()).await.map(|()| Duration::ZERO),
            Duty::Previews => Box::pin(self.previews()).await.map(|()| self.git.interval),
        };

        let pause = match &result {
            Ok(pause) => {
                memory.errors = 0;
                *pause
            }
            Err(error) => {
                memory.errors = memory.errors.saturating_add(1);
                if memory.errors == MAX_QUIET_ERRORS + 1 {
                    warn!(stack = self.stack, ?duty, %error, "failed to use the forge of a project");
                }
                let longest = match (duty, error) {
                    (Duty::Statuses, ForgeError::Denied { .. } | ForgeError::NotFound { .. }) => {
                        RETRY_PAUSES.1
                    }
                    _ => self.git.interval.clamp(CHECK_PAUSES.1, RETRY_PAUSES.1),
                };
                shoal_backoff::delay(RETRY_PAUSES.0, longest, memory.errors - 1)
            }
        };
        (memory.ended_at, memory.pause) = (self.hub.clock.steady(), pause);

        if result.is_ok() || memory.errors > MAX_QUIET_ERRORS {
            self.edit(&|own| note_result(own, duty, result.as_ref().err()))
                .await;
        }
    }

    fn is_current(&self, state: &State) -> bool {
        following::of(state, &self.stack).and_then(|own| own.git.as_ref()) == Some(&self.git)
    }

    /// Changes the project's record, unless its settings have changed during the pass.
    async fn edit(&self, change: &(dyn Fn(&mut Following) + Sync)) {
        let decide = |state: &State| {
            Ok(if self.is_current(state) {
                edit(state, &self.stack, change)
            } else {
                Vec::new()
            })
        };
        if let Err(error) = commit(self.store, &decide).await {
            debug!(stack = self.stack, %error, "failed to update a followed project");
        }
    }

    fn record(&self) -> Following {
        following::of(&self.store.state(), &self.stack)
            .cloned()
            .unwrap_or_default()
    }

    fn forge(&self) -> Result<(&Forge, &str), ForgeError> {
        let forge = self
            .forge
            .as_ref()
            .map(|(client, path)| (&**client, path.as_str()));
        forge.ok_or(ForgeError::Invalid(
            "it is not connected: run shoal forge add",
        ))
    }

    /// Returns the time until the next pass.
    async fn gate(&self, memory: &mut Memory) -> Result<Duration, ForgeError> {
        let waiting = self.record().gate.waiting;
        memory
            .inputs
            .retain(|commit, _| waiting.iter().any(|own| own.commit == *commit));
        if let Some(io) = self
            .hub
            .follow
            .io
            .get()
            .filter(|_| !self.git.source.directory.is_empty())
        {
            for own in waiting.iter().filter(|own| own.inputs.is_none()) {
                if !memory.inputs.contains_key(&own.commit) {
                    let inputs = io.inputs(&self.git, &own.commit).await;
                    memory.inputs.insert(own.commit.clone(), inputs);
                }
            }
        }

        let (reads_checks, mut checks) = (
            following::reads_checks(&self.store.state(), &self.git),
            Checks::new(),
        );
        for own in waiting.iter().filter(|_| reads_checks) {
            let (forge, repository) = self.forge()?;
            let found = match forge.checks(repository, &own.commit).await {
                // The forge may have dropped a commit that a force-push has replaced.
                Err(ForgeError::NotFound { .. }) if waiting.last() != Some(own) => Vec::new(),
                found => found?,
            };
            checks.insert(own.commit.clone(), found);
        }

        let source = &self.git.pipeline.images_from;
        let promotion =
            (!source.is_empty()).then(|| deployments::promotion(&self.store.state(), source));
        let view = gate::View {
            checks: reads_checks.then_some(&checks),
            earlier: &memory.checks,
            promotion: promotion.as_ref(),
            now: clock::now(),
        };
        self.edit(&|following| {
            for own in following
                .gate
                .waiting
                .iter_mut()
                .filter(|own| own.inputs.is_none())
            {
                own.inputs = memory.inputs.get(&own.commit).cloned().flatten();
            }
            gate::decide(following, &view);
        })
        .await;

        memory.repeats = if checks == memory.checks {
            memory.repeats.saturating_add(1)
        } else {
            0
        };
        memory.checks = checks;
        let is_blocked = self.record().gate.waiting.iter().all(|own| own.is_blocked);
        Ok(match self.git.interval {
            // Asking another project costs no request.
            _ if !reads_checks => TICK,
            interval if is_blocked => interval,
            interval => interval.min(shoal_backoff::delay(
                CHECK_PAUSES.0,
                CHECK_PAUSES.1,
                memory.repeats,
            )),
        })
    }

    async fn statuses(&self) -> Result<(), ForgeError> {
        let (forge, repository) = self.forge()?;
        let missing = status::missing(&self.store.state(), &self.stack, &self.record());

        // A commit that the forge refuses must not hold up the others.
        let (mut posted, mut result) = (Statuses::new(), Ok(()));
        for (hash, status) in missing {
            match forge.set_status(repository, &hash, &status).await {
                Ok(()) => drop(posted.insert(hash, status)),
                Err(error) => result = Err(error),
            }
        }
        self.edit(&|own| status::record(own, &posted)).await;
        result
    }

    async fn previews(&self) -> Result<(), ForgeError> {
        if previews::is_orphan(&self.store.state(), &self.record()) {
            self.remove_preview(&self.stack).await;
            return Ok(());
        }
        let (forge, repository) = self.forge()?;
        let mut open = forge.pull_requests(repository).await?;
        open.sort_by_key(|pull| Reverse(pull.number));

        // A list may miss a pull request between two pages, so only its own answer counts.
        let mut result = Ok(());
        for (number, name) in self.existing() {
            match open.iter().find(|pull| pull.number == number) {
                Some(pull) => self.ensure_preview(pull, false).await,
                None => match forge.pull_request(repository, number).await {
                    Ok(pull) if !pull.is_open => self.remove_preview(&name).await,
                    Ok(_) => {}
                    Err(error) => result = Err(error),
                },
            }
        }

        for pull in &open {
            let existing = self.existing();
            if existing.len() >= MAX_PREVIEWS || existing.contains_key(&pull.number) {
                continue;
            }
            let is_trusted = match previews::trust(pull, &self.git) {
                Trust::IfAuthorWrites => forge.may_write(repository, &pull.author).await,
                trust => Ok(trust == Trust::Yes),
            };
            match is_trusted {
                Ok(true) => self.ensure_preview(pull, true).await,
                Ok(false) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }

    fn existing(&self) -> BTreeMap<u64, String> {
        let state = self.store.state();
        let all = following::previews(&state, &self.stack);
        all.map(|(name, number)| (number, name.to_owned()))
            .collect()
    }

    /// Does nothing if the project's settings have changed since `pull` was read. Without
    /// `is_trusted`, it only updates a preview that still exists.
    async fn ensure_preview(&self, pull: &PullRequest, is_trusted: bool) {
        let decide = |state: &State| {
            let mut all = following::previews(state, &self.stack);
            let may_run = is_trusted || all.any(|(_, number)| number == pull.number);
            Ok(if may_run && self.is_current(state) {
                previews::ensure(state, &self.stack, pull)
            } else {
                Vec::new()
            })
        };
        if let Err(error) = commit(self.store, &decide).await {
            debug!(stack = self.stack, pull.number, %error, "failed to store a preview");
        }
    }

    async fn remove_preview(&self, stack: &str) {
        match commit(self.store, &|state| Ok(previews::remove(state, stack))).await {
            Ok(()) => info!(stack, "removed the preview of a pull request"),
            Err(error) => debug!(stack, %error, "failed to remove a preview"),
        }
    }
}

/// Stores a lasting error, or its end. Messages may contain times, so only the first one is stored.
fn note_result(following: &mut Following, duty: Duty, error: Option<&ForgeError>) {
    let (stored, start) = match duty {
        Duty::Gate => (&mut following.gate.error, "failed to read the checks"),
        Duty::Statuses => (&mut following.forge_error, "failed to post a commit status"),
        Duty::Previews => (
            &mut following.forge_error,
            "failed to read the pull requests",
        ),
    };
    match error {
        Some(error) => drop(stored.get_or_insert_with(|| format!("{start}: {error}"))),
        None => drop(stored.take_if(|text| text.split(':').next() == Some(start))),
    }
    following.gate.is_stale &= following.gate.error.is_none();
}
