//! The leader's loop that polls the registries. The times of its polls stay in memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use shoal_raft_store::{Change, State, Store};
use shoal_transport::clock;
use shoal_types::{
    HistoryCause, Timestamp,
    image::tag_of,
    object::{CandidateStage, Following, ImageWatch, UpdatePolicy, kind},
    spec::stack_of,
};
use tokio::time::{sleep, timeout};

use super::{
    lookup::{self, Answers, Check, Found, Questions, Registries},
    plan::{self, Poll},
};
use crate::{
    ControlError,
    backups::commit,
    hub::Hub,
    projects::{
        deployments::{self, recipe},
        following,
    },
};

/// The time between polls outside the schedule. They start the age of a new image.
const INTERVAL: Duration = Duration::from_hours(1);
/// The interval after an error, and while an image is due.
const SHORT_INTERVAL: Duration = Duration::from_mins(2);
const TICK: Duration = Duration::from_millis(500);
/// Errors become a problem after this many polls in a row.
const MAX_ERRORS: u32 = 3;
const TOKEN_GONE: &str =
    "the token that deployed the project has expired or was removed. Deploy the project again";

/// The facts that a poll starts from. A change causes another poll.
#[derive(Default, PartialEq)]
struct Inputs {
    policy: Option<UpdatePolicy>,
    is_paused: bool,
    lacks_token: bool,
    questions: Questions,
}

impl Inputs {
    fn of(state: &State, stack: &str, now: Timestamp) -> Self {
        let Some(policy) = following::policy(state, stack) else {
            return Self::default();
        };

        let token = recipe::of(state, stack)
            .and_then(|recipe| recipe.token)
            .filter(|_| !policy.only_notifies);
        let is_valid = |id| {
            following::grant(state, stack).is_some()
                && state
                    .get::<kind::Token>(id)
                    .is_some_and(|token| token.body.expires_at.is_none_or(|end| now < end))
        };
        let mut questions = lookup::questions(state, stack);
        questions.retain(|(check, _)| !check.is_excluded);
        Self {
            policy: Some(policy.clone()),
            is_paused: following::of(state, stack)
                .is_some_and(|following| following::pause_of(state, following).is_some()),
            lacks_token: !token.is_none_or(is_valid),
            questions,
        }
    }
}

#[derive(Default)]
struct Poller {
    inputs: Option<Inputs>,
    next_at: Timestamp,
    answers: Answers,
    answered_at: BTreeMap<String, Timestamp>,
    errors: u32,
}

pub(crate) async fn run(store: &Store, hub: &Hub) {
    let Some(registries) = hub.follow.io.get().map(|io| io.registries()) else {
        return std::future::pending().await;
    };

    let (mut states, mut pollers) = (store.watch(), BTreeMap::<String, Poller>::new());
    loop {
        let stacks = stacks(&states.borrow_and_update());
        pollers.retain(|stack, _| stacks.contains(stack));
        for stack in stacks {
            pollers.entry(stack).or_default();
        }

        let mut polls = Vec::new();
        for (stack, poller) in &mut pollers {
            polls.push(poller.poll(store, registries, stack));
        }
        join_all(polls).await;

        sleep(TICK).await;
        let next_at = pollers.values().map(|poller| poller.next_at).min();
        let wait = next_at.map_or(INTERVAL, |time| {
            time.since(clock::now()).min(SHORT_INTERVAL)
        });
        if let Ok(Err(_closed)) = timeout(wait, states.changed()).await {
            return;
        }
    }
}

/// Returns the stacks that may have a policy, or the remains of one.
fn stacks(state: &State) -> BTreeSet<String> {
    let records = state.list::<kind::Deployment>().filter(|record| {
        record
            .extensions
            .recipe
            .iter()
            .any(|recipe| recipe.policy.is_some())
    });
    let followed = following::all(state).map(|(stack, _)| stack);
    records
        .filter_map(|record| stack_of(&record.labels))
        .chain(followed)
        .map(str::to_owned)
        .collect()
}

impl Poller {
    async fn poll(&mut self, store: &Store, registries: &dyn Registries, stack: &str) {
        let (state, now) = (store.state(), clock::now());
        let inputs = Inputs::of(&state, stack, now);
        // The upper bound matters when the clock is set back.
        let is_early = now < self.next_at && self.next_at <= now.after(INTERVAL);
        if (is_early && self.inputs.as_ref() == Some(&inputs))
            || deployments::is_running(&state, stack, now)
        {
            return;
        }

        let checks = lookup::ask(registries, inputs.questions.clone(), &mut self.answers).await;
        self.errors = if error_of(&checks).is_some() {
            self.errors.saturating_add(1)
        } else {
            0
        };
        let is_outdated = |state: &State| Inputs::of(state, stack, now) != inputs;
        let decide = |state: &State| -> Result<Vec<Change>, ControlError> {
            if is_outdated(state) {
                return Ok(Vec::new());
            }
            Ok(following::edit(state, stack, |following| {
                self.record(following, state, stack, &inputs, &checks, now);
            }))
        };
        if let Err(error) = commit(store, &decide).await {
            tracing::warn!(%error, stack, "failed to store the new images of a project");
            (self.inputs, self.next_at) = (Some(inputs), now.after(SHORT_INTERVAL));
            return;
        }

        let state = store.state();
        if is_outdated(&state) {
            return;
        }
        let answered = checks
            .into_iter()
            .filter(|check| !matches!(check.found, Found::Error(_)));
        self.answered_at
            .extend(answered.map(|check| (check.service, now)));

        let mut candidates = following::of(&state, stack)
            .into_iter()
            .flat_map(|following| following.images.candidates.values());
        let is_urgent = (1..=MAX_ERRORS).contains(&self.errors)
            || candidates.any(|new| new.stage == CandidateStage::Due);
        let latest = now.after(if is_urgent { SHORT_INTERVAL } else { INTERVAL });
        self.next_at = inputs
            .policy
            .as_ref()
            .map_or(latest, |policy| policy.next_after(now).min(latest));
        self.inputs = Some(inputs);
    }

    fn record(
        &self,
        following: &mut Following,
        state: &State,
        stack: &str,
        inputs: &Inputs,
        checks: &[Check],
        now: Timestamp,
    ) {
        let Some(policy) = &inputs.policy else {
            (following.images, following.last_images) = (ImageWatch::default(), None);
            return;
        };

        let records = deployments::records(state, stack);
        let mut rollbacks = deployments::history(state, stack, now);
        rollbacks.retain(|entry| {
            entry.attempt == 0
                && (entry.restored.is_some() || entry.has_cause(HistoryCause::Restore))
        });
        let recipes: Vec<_> = records
            .iter()
            .filter_map(|record| {
                let is_rollback = rollbacks
                    .iter()
                    .any(|entry| entry.number == record.body.number);
                Some((record.extensions.recipe.as_deref()?, is_rollback))
            })
            .collect();
        // The previous leader has polled at some time within one interval.
        let answered_at = |service: &str| {
            self.answered_at
                .get(service)
                .copied()
                .unwrap_or_else(|| now.before(INTERVAL))
        };
        let poll = Poll {
            policy: (!inputs.is_paused && !inputs.lacks_token).then_some(policy),
            checks,
            recipes: &recipes,
            answered_at: &answered_at,
            now,
        };
        poll.apply(following);
        if following::own_lease(state, stack).is_none() {
            plan::cancel_withdrawn(following);
        }

        // The text of an error may differ in each poll, so only one is stored.
        match self.errors {
            _ if inputs.lacks_token => following.images.error = Some(TOKEN_GONE.to_owned()),
            0 => following.images.error = None,
            MAX_ERRORS => following.images.error = error_of(checks),
            _ => {}
        }
    }
}

fn error_of(checks: &[Check]) -> Option<String> {
    checks.iter().find_map(|check| match &check.found {
        Found::Error(error) => Some(format!(
            "failed to look up {}: {error:.400}",
            tag_of(&check.image)
        )),
        Found::Unresolved => Some(format!(
            "{} was deployed without a digest. Run shoal deploy --pull",
            check.service
        )),
        _ => None,
    })
}
