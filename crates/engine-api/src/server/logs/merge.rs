//! The output of all tasks of a service as one stream.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use futures_util::{
    Stream, StreamExt,
    future::BoxFuture,
    stream::{self, SelectAll},
};
use shoal_engine::{LogRecord, clock::now, runtime::Stream as OutputStream};
use shoal_manager::State;
use shoal_types::{ServiceId, TaskId, TaskState, Timestamp, object::Task, wire::LogOptions};
use tokio::sync::watch;

use super::{
    details,
    lines::{Line, Lines, error_text, lines},
    relay, resume,
};
use crate::swarm::{LogRecords, Membership, Result, SwarmError};

/// Opens the records of tasks.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) membership: Arc<dyn Membership>,
    /// Reads through the current leader. Otherwise this node must be the leader.
    pub(super) is_relayed: bool,
}

impl Source {
    pub(super) fn open(
        &self,
        task: TaskId,
        request: LogOptions,
    ) -> BoxFuture<'static, Result<LogRecords>> {
        let membership = self.membership.clone();
        if self.is_relayed {
            return Box::pin(relay::open(membership, task, request));
        }
        Box::pin(async move { membership.task_logs(task, request).await })
    }

    /// Continues `records` after an outage. See [`resume::resumed`].
    pub(super) fn resumed(
        &self,
        task: TaskId,
        records: LogRecords,
        request: LogOptions,
        began: Option<Timestamp>,
    ) -> LogRecords {
        let source = self.clone();
        resume::resumed(records, request, began, move |request| {
            source.open(task, request)
        })
    }
}

/// The tasks of a service, each opened once.
pub(super) struct Merge {
    pub(super) source: Source,
    pub(super) request: LogOptions,
    pub(super) service: ServiceId,
    pub(super) open: SelectAll<Lines>,
    pub(super) seen: BTreeSet<TaskId>,
}

impl Merge {
    /// Returns `None` for a task that has no node or never had a container.
    pub(super) async fn open(&mut self, task: &Task) -> Option<Lines> {
        let node = task.node?;
        // A task that was running when its node rebooted ends without a container, but has a log.
        let has_container = task.status.container.is_some();
        let may_have_lost_it = matches!(task.status.state, TaskState::Failed | TaskState::Shutdown);
        if !(has_container || may_have_lost_it) || !self.seen.insert(task.id) {
            return None;
        }
        let origin = details::of_task(task, node);
        let asked_at = now();
        let opened = self.source.open(task.id, self.request).await;
        // In a crash loop, the oldest task may have left the history since it was listed.
        if matches!(opened, Err(SwarmError::Missing(_))) || (opened.is_err() && !has_container) {
            return None;
        }

        let began = opened.is_ok().then_some(asked_at);
        let records = opened.unwrap_or_else(|error| Box::pin(stream::iter([Err(error)])));
        if !self.request.follow {
            return Some(Box::pin(lines(records, origin)));
        }
        let records = self.source.resumed(task.id, records, self.request, began);
        let lines = lines(records, origin.clone());
        // An error would end Docker's client, which may be following other tasks.
        Some(Box::pin(lines.map(move |line| {
            line.or_else(|error| Ok(error_line(&error, origin.clone())))
        })))
    }
}

/// Formats an error as a log line of the task that cannot be read.
fn error_line(error: &SwarmError, origin: Arc<str>) -> Line {
    Line {
        record: LogRecord {
            at: now(),
            stream: OutputStream::Stderr,
            bytes: error_text(error),
        },
        origin,
        is_rest: false,
    }
}

/// Merges streams that are each sorted by time, buffering one line of each. Errors come last, because Docker's client exits at
/// the first one.
pub(super) fn in_order(streams: Vec<Lines>) -> impl Stream<Item = Result<Line>> + Send {
    let waiting: Vec<(Option<Line>, Lines)> = streams.into_iter().map(|s| (None, s)).collect();
    let errors: VecDeque<SwarmError> = VecDeque::new();
    stream::unfold((waiting, errors), |(mut waiting, mut errors)| async move {
        let mut n = 0;
        while n < waiting.len() {
            let (head, lines) = &mut waiting[n];
            if head.is_none() {
                match lines.next().await {
                    Some(Ok(line)) => *head = Some(line),
                    Some(Err(error)) => {
                        errors.push_back(error);
                        continue;
                    }
                    None => {
                        drop(waiting.swap_remove(n));
                        continue;
                    }
                }
            }
            n += 1;
        }
        if waiting.is_empty() {
            let error = errors.pop_front()?;
            return Some((Err(error), (waiting, errors)));
        }
        let oldest = waiting.iter_mut().filter_map(|(head, _)| {
            let at = head.as_ref()?.record.at;
            Some((at, head))
        });
        let (_, head) = oldest.min_by_key(|(at, _)| *at)?;
        let line = head.take()?;
        Some((Ok(line), (waiting, errors)))
    })
}

/// Also follows new tasks, until the service is removed and its tasks have ended.
pub(super) fn follow(
    mut merge: Merge,
    states: watch::Receiver<Arc<State>>,
) -> impl Stream<Item = Result<Line>> + Send {
    // All lines of a task that starts later are new.
    merge.request.tail = None;
    stream::unfold(
        (merge, Some(states)),
        |(mut merge, mut states)| async move {
            loop {
                // Cancel-safe: both take an item only when they return it.
                tokio::select! {
                    Some(line) = merge.open.next() => return Some((line, (merge, states))),
                    Some(state) = next_state(&mut states) => {
                        if state.service(&merge.service).is_none() {
                            states = None;
                        }
                        for task in with_output(&state, merge.service) {
                            if let Some(lines) = merge.open(task).await {
                                merge.open.push(lines);
                            }
                        }
                    }
                    else => return None,
                }
            }
        },
    )
}

async fn next_state(states: &mut Option<watch::Receiver<Arc<State>>>) -> Option<Arc<State>> {
    let states = states.as_mut()?;
    states.changed().await.ok()?;
    Some(states.borrow_and_update().clone())
}

/// Returns the tasks of a service, except those on nodes that were removed.
pub(super) fn with_output(state: &State, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
    let tasks = state.tasks_of(service);
    tasks.filter(|task| task.node.is_some_and(|node| state.node(&node).is_some()))
}
