//! Decides what one alert sends, and when. It does no IO.
//!
//! The notices of the alert's state are an outbox. The caller commits the state before and after each delivery, so a new
//! leader repeats at most the delivery that was in progress, and also reports problems that ended during the election.

use std::{collections::BTreeSet, time::Duration};

use shoal_types::{
    Timestamp,
    object::{AlertFailure, AlertFormat, AlertState, Notice},
};

use crate::problems::ProblemKind;

/// The most problems that an alert tracks. Critical ones may fill twice that, so that warnings cannot hide them. One more
/// notice reports that there are others.
pub(super) const MAX_NOTICES: usize = 200;
pub(super) const CRITICAL: &str = "critical";
/// An alert tracks this many failed revisions of a project, and forgets older ones silently.
const MAX_REVISIONS: usize = 10;
const OVERFLOW: &str = "too_many_problems";
/// A change waits this many ticks for related changes, such as the problems that follow the loss of a node.
const DEBOUNCE_TICKS: u32 = 2;
/// The least number of ticks between two groups of changes.
const GROUP_TICKS: u32 = 10;
const MAX_BACKOFF_TICKS: u32 = 60;
/// Limits how long a receiver can delay an alert.
const MAX_RETRY_AFTER: Duration = Duration::from_mins(15);
/// The number of consecutive failed deliveries after which the alert counts as failing.
const FAILURE_THRESHOLD: u32 = 3;

#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    /// The current problems of all stacks.
    pub(super) problems: &'a [Notice],
    /// A new leader's list may lack problems that still exist.
    pub(super) is_complete: bool,
    pub(super) now: Now,
}

#[derive(Clone, Copy)]
pub(super) struct Now {
    /// The monotonic time, for timers.
    pub(super) elapsed: Duration,
    /// The wall clock, for the times that are reported.
    pub(super) at: Timestamp,
}

pub(super) struct Notifier {
    state: AlertState,
    /// The unit of all timers, normally a second.
    tick: Duration,
    /// The time since which the notices have differed from the problems.
    changed_at: Option<Duration>,
    next_group: Duration,
    next_repeat: Duration,
    next_attempt: Duration,
    failures: u32,
    first_failure: Option<Timestamp>,
}

impl Notifier {
    pub(super) fn new(state: AlertState, tick: Duration) -> Self {
        Self {
            first_failure: state.failure.as_ref().map(|failure| failure.since),
            state,
            tick,
            changed_at: None,
            next_group: Duration::ZERO,
            next_repeat: Duration::ZERO,
            next_attempt: Duration::ZERO,
            failures: 0,
        }
    }

    /// Returns the state to commit.
    pub(super) fn state(&self) -> &AlertState {
        &self.state
    }

    /// Returns the notices to send, if a request is due. Call [`Self::delivered`] or [`Self::failed`] before the next step.
    pub(super) fn step(&mut self, view: View<'_>) -> Option<Vec<Notice>> {
        let (now, format) = (view.now.elapsed, self.state.format);
        if format != AlertFormat::Heartbeat {
            self.record(view);
        }
        if now < self.next_attempt {
            return None;
        }
        let notices = &self.state.notices;
        let pending = notices.iter().filter(|notice| !notice.is_delivered);
        let has_pending = pending.clone().next().is_some();
        let repeats = now >= self.next_repeat;
        match format {
            AlertFormat::Heartbeat => repeats.then(Vec::new),
            // Alertmanager stores nothing, and resolves the alerts that are not repeated.
            AlertFormat::Alertmanager => {
                (has_pending || (repeats && !notices.is_empty())).then(|| notices.clone())
            }
            AlertFormat::Json
            | AlertFormat::Slack
            | AlertFormat::Text
            | AlertFormat::Discord
            | AlertFormat::Teams => has_pending.then(|| pending.cloned().collect()),
        }
    }

    /// Adds notices that have already ended. They are dropped while the outbox is full.
    pub(super) fn announce(&mut self, news: Vec<Notice>) {
        let room = MAX_NOTICES.saturating_sub(self.state.notices.len());
        self.state.notices.extend(news.into_iter().take(room));
    }

    pub(super) fn delivered(&mut self, now: Now) {
        (self.failures, self.first_failure) = (0, None);
        self.next_repeat = now.elapsed + self.state.interval;
        self.state.failure = None;
        self.state.notices.retain_mut(|notice| {
            notice.is_delivered = true;
            notice.ended.is_none()
        });
    }

    pub(super) fn failed(&mut self, message: String, now: Now) {
        let cap = self.tick * MAX_BACKOFF_TICKS;
        self.next_attempt = now.elapsed + shoal_backoff::delay(self.tick, cap, self.failures);
        self.failures = self.failures.saturating_add(1);
        let since = *self.first_failure.get_or_insert(now.at);
        if self.failures >= FAILURE_THRESHOLD {
            self.state.failure = Some(AlertFailure { since, message });
        }
    }

    /// Records the `error` of a test, which a person has seen, so it counts at once.
    pub(super) fn tested(&mut self, error: Option<String>, now: Now) {
        self.first_failure = error
            .is_some()
            .then(|| self.first_failure.unwrap_or(now.at));
        self.state.failure =
            (self.first_failure.zip(error)).map(|(since, message)| AlertFailure { since, message });
    }

    /// Delays the next attempt as the receiver has requested. Call it after [`Self::failed`].
    pub(super) fn postpone(&mut self, delay: Duration, now: Now) {
        let requested = now.elapsed + delay.min(MAX_RETRY_AFTER);
        self.next_attempt = self.next_attempt.max(requested);
    }

    /// Moves the changes of the problems into the outbox, in groups.
    fn record(&mut self, view: View<'_>) {
        let now = view.now.elapsed;
        let notices = merge(&self.state, view);
        if notices == self.state.notices {
            self.changed_at = None;
            return;
        }
        let changed_at = *self.changed_at.get_or_insert(now);
        // The next revision could replace a failed one before the next group.
        let is_known = |new: &Notice| self.state.notices.iter().any(|old| key(old) == key(new));
        let has_revision = notices
            .iter()
            .any(|notice| followed(notice).is_some() && !is_known(notice));
        if has_revision || now >= self.next_group.max(changed_at + self.tick * DEBOUNCE_TICKS) {
            self.state.notices = notices;
            self.changed_at = None;
            self.next_group = now + self.tick * GROUP_TICKS;
        }
    }
}

fn key(notice: &Notice) -> (&str, &str) {
    (&notice.kind, &notice.object)
}

/// For a failed or waiting revision, returns the object's name without the revision.
fn followed(notice: &Notice) -> Option<&str> {
    let kinds = [ProblemKind::UpdateFailed, ProblemKind::UpdateWaiting].map(ProblemKind::as_str);
    let (name, _) = notice.object.split_once('@')?;
    kinds.contains(&notice.kind.as_str()).then_some(name)
}

/// Returns the alert's notices, updated with the problems that have begun or ended. A changed message is not a change.
fn merge(alert: &AlertState, view: View<'_>) -> Vec<Notice> {
    let in_scope = |problem: &&Notice| alert.stack.is_empty() || problem.stack == alert.stack;
    let overflow = Notice {
        kind: OVERFLOW.to_owned(),
        object: "cluster".to_owned(),
        stack: alert.stack.clone(),
        severity: CRITICAL.to_owned(),
        message: format!("has more than {MAX_NOTICES} problems; some may not be reported"),
        command: "shoal status".to_owned(),
        since: view.now.at,
        ..Notice::default()
    };
    let mut problems: Vec<&Notice> = view.problems.iter().filter(in_scope).collect();
    if problems.len() > MAX_NOTICES {
        problems.push(&overflow);
    }
    let mut new: BTreeSet<_> = problems.iter().map(|problem| key(problem)).collect();
    // A crash loop replaces a service's `out_of_memory` in the list, but does not resolve it.
    let is_replaced = |notice: &Notice| {
        let crash_loop = (ProblemKind::CrashLoop.as_str(), notice.object.as_str());
        notice.kind == ProblemKind::OutOfMemory.as_str()
            && problems.iter().any(|problem| key(problem) == crash_loop)
    };
    let ended_at = view.is_complete.then_some(view.now.at);
    let mut notices = Vec::new();
    for (index, notice) in alert.notices.iter().enumerate() {
        // A failed revision is not resolved by another one that fails.
        let is_current = new.remove(&key(notice));
        let is_related = |other: &Notice| followed(other) == followed(notice);
        let is_superseded = !is_current
            && notice.ended.is_none()
            && followed(notice).is_some()
            && problems.iter().any(|problem| is_related(problem));
        let later = alert.notices[index + 1..]
            .iter()
            .filter(|other| is_related(other));
        if is_superseded && later.count() >= MAX_REVISIONS {
            continue;
        }

        let ended = if is_current || is_superseded || is_replaced(notice) {
            None
        } else {
            notice.ended.or(ended_at)
        };
        notices.push(Notice {
            ended,
            is_delivered: notice.is_delivered && ended == notice.ended,
            ..notice.clone()
        });
    }
    let others = notices.iter().filter(|notice| notice.kind != OVERFLOW);
    let mut count = others.count();
    problems.retain(|problem| new.remove(&key(problem)));
    let overflow = problems.pop_if(|problem| problem.kind == OVERFLOW);
    for problem in problems {
        let factor = if problem.severity == CRITICAL { 2 } else { 1 };
        if count < MAX_NOTICES * factor {
            notices.push(problem.clone());
            count += 1;
        }
    }
    notices.extend(overflow.cloned());
    notices
}
