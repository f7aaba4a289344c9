//! Streams swarm and task events from the manager's recent commits.
//!
//! Every manager applies the same commits and derives the same events, so a client can resume on any of them.

use std::{str::FromStr, time::Duration};

use futures_util::{StreamExt, future::BoxFuture, stream, stream::BoxStream};
use shoal_engine::clock::now;
use shoal_manager::{Commit, Commits, RecvError};
use shoal_types::{Timestamp, Version};
use tokio::time::timeout;

use super::{container_events::new_event, swarm_events::of_objects};
use crate::{
    server::error::{ApiError, ApiResult},
    swarm::Control,
    wire::{Event, Map},
};

/// The type of the event that reports lost events. No filter removes it.
pub(in crate::server) const GAP: &str = "gap";
/// How long a manager may need to apply a commit that another manager has already shown.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// A position among the events: `INDEX.POSITION` is one change of a commit, and `INDEX` is the commit's end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::server) struct Cursor {
    version: Version,
    position: Option<usize>,
}

impl FromStr for Cursor {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (version, position) = match text.split_once('.') {
            Some((version, position)) => (version, Some(position.parse()?)),
            None => (text, None),
        };
        let version = Version(version.parse()?);
        Ok(Self { version, position })
    }
}

/// Selects the commits to stream.
#[derive(Clone, Copy)]
pub(in crate::server) struct Replay {
    pub(in crate::server) after: Option<Cursor>,
    /// Without this and `after`, the stream starts with the next commit.
    pub(in crate::server) since: Option<Timestamp>,
    pub(in crate::server) with_tasks: bool,
}

impl Replay {
    /// Returns the stored events and then new ones, until `end` completes and no stored event is left.
    pub(in crate::server) async fn start(
        self,
        control: &Control,
        end: BoxFuture<'static, ()>,
    ) -> ApiResult<BoxStream<'static, Event>> {
        let start = match (self.after, self.since) {
            (Some(after), _) => {
                wait_for(control, after).await?;
                // The rest of the cursor's own commit comes first.
                let is_partial = after.position.is_some();
                Version(after.version.0.saturating_sub(is_partial.into()))
            }
            (None, Some(_)) => Version(0),
            (None, None) => control.local_state().version(),
        };

        let reader = Reader {
            replay: self,
            commits: control.changes_after(start),
            end,
            is_first: true,
        };
        let batches = stream::unfold(reader, |mut reader| async move {
            Some((reader.next().await?, reader))
        });
        Ok(batches.flat_map(stream::iter).boxed())
    }

    fn events(self, commit: &Commit) -> Vec<Event> {
        if self.since.is_some_and(|since| commit.at < since) {
            return Vec::new();
        }
        let own = self.after.filter(|after| after.version == commit.version);
        let seen = own.and_then(|after| after.position);
        let first = seen.map_or(0, |position| position.saturating_add(1));
        let objects = commit.changes.iter().enumerate().skip(first);
        of_objects(commit.version, commit.at, objects, self.with_tasks)
    }
}

/// Fails if the cursor is ahead of this manager, because the stream would silently skip the events up to it.
async fn wait_for(control: &Control, cursor: Cursor) -> ApiResult<()> {
    let mut states = control.watch();
    let caught_up = states.wait_for(|state| state.version() >= cursor.version);
    if let Ok(Ok(_)) = timeout(CATCH_UP_TIMEOUT, caught_up).await {
        return Ok(());
    }
    let message = "this manager has not reached the cursor: it is cut off from the leader, or the cursor is from another cluster";
    Err(ApiError::bad_request(message).with_field("after"))
}

struct Reader {
    replay: Replay,
    commits: Commits,
    end: BoxFuture<'static, ()>,
    is_first: bool,
}

impl Reader {
    async fn next(&mut self) -> Option<Vec<Event>> {
        // A busy cluster always has a next commit, and most commits have no wanted event.
        tokio::task::coop::consume_budget().await;
        // Both arms are cancel-safe. `end` is not polled again after it has completed, because the stream ends.
        let received = tokio::select! {
            biased;
            received = self.commits.recv() => received,
            () = &mut self.end => return None,
        };
        let is_first = std::mem::take(&mut self.is_first);
        match received {
            Ok(commit) => Some(self.replay.events(&commit)),
            Err(RecvError::Closed) => None,
            Err(RecvError::Lagged { .. }) => Some(self.skip_to_oldest(is_first)),
        }
    }

    /// Returns the gap and the events of the oldest stored commit.
    fn skip_to_oldest(&mut self, is_first: bool) -> Vec<Event> {
        let version = self.commits.rewind();
        let oldest = self.commits.try_recv().ok().flatten();
        let at = oldest.as_ref().map_or_else(now, |commit| commit.at);
        // Commits from before `since` were not asked for, so their loss is no gap.
        let is_gap = !(is_first && self.replay.since.is_some_and(|since| at < since));
        let message = "some earlier events are no longer stored on this manager";
        let attributes = Map::from([("message".to_owned(), message.to_owned())]);
        let gap = Event {
            cursor: version.0.to_string(),
            ..new_event(GAP, GAP, String::new(), attributes, "swarm", at)
        };
        let rest = oldest.map(|commit| self.replay.events(&commit));
        let gap = is_gap.then_some(gap).into_iter();
        gap.chain(rest.unwrap_or_default()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_manager::ObjectChange;
    use shoal_types::{
        ServiceId, TaskId, TaskState,
        object::Task,
        spec::{ContainerSpec, TaskSpec},
    };

    use super::*;

    #[test]
    fn an_event_stream_can_resume_in_the_middle_of_a_transaction() {
        let id = [1; 17];
        let mut task = Task::new(
            TaskId::from_random(id),
            ServiceId::from_random(id),
            TaskSpec::new(ContainerSpec::new("app")),
        );
        let before = Arc::new(task.clone());
        task.status.state = TaskState::Failed;
        let failed = Arc::new(task);
        let change = |before: Option<&Arc<Task>>, after: Option<&Arc<Task>>| ObjectChange::Task {
            before: before.cloned(),
            after: after.cloned(),
        };
        let commit = Commit {
            version: Version(7),
            at: Timestamp(1),
            changes: vec![
                change(None, Some(&before)),
                change(Some(&before), Some(&before)),
                change(Some(&before), Some(&failed)),
                change(Some(&failed), None),
            ],
        };
        let shown = |after: &str, with_tasks| -> Vec<String> {
            let replay = Replay {
                after: Some(after.parse().unwrap()),
                since: None,
                with_tasks,
            };
            let events = replay.events(&commit).into_iter();
            events
                .map(|e| format!("{} {}", e.cursor, e.action))
                .collect()
        };
        assert_eq!(shown("6", true), ["7.0 create", "7.2 failed", "7.3 remove"]);
        assert_eq!(shown("7.0", true), ["7.2 failed", "7.3 remove"]);
        assert!(shown("7.3", true).is_empty() && shown("6.9", false).is_empty());
        for text in ["", "x", "-1", "1.", "1.2.3"] {
            assert!(text.parse::<Cursor>().is_err(), "{text}");
        }
    }
}
