//! Sends backup requests to nodes, and holds the progress that they report.

use std::{collections::BTreeMap, sync::OnceLock, time::Duration};

use parking_lot::Mutex;
use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    wire::{
        Open,
        backup::{Action, Backup, Event, Failure, Outcome, Progress, Repository, Request},
    },
};
use tokio::{sync::Notify, time};

use crate::{
    error_chain,
    hub::Hub,
    name_locks::NameLocks,
    transfer::relay::{self, Problem},
};

pub(super) use crate::projects::stacks::is_down;

/// A node reports progress every second, so a stream that is silent for this long is lost.
const SILENCE: Duration = Duration::from_secs(45);
/// How often the leader attaches to a run again after it has lost the stream.
const RECONNECTS: u32 = 3;

/// The backup state that is only in this manager's memory.
#[derive(Default)]
pub(crate) struct Activity {
    pub(crate) node: OnceLock<NodeId>,
    /// By the name of the volume.
    pub(super) progress: Mutex<BTreeMap<String, Progress>>,
    own_repositories: NameLocks,
}

impl Activity {
    /// Returns this manager's node.
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.node.get().copied()
    }

    pub(super) fn report<'a>(&self, names: impl IntoIterator<Item = &'a String>, new: &Progress) {
        let entries = names.into_iter().map(|name| (name.clone(), new.clone()));
        self.progress.lock().extend(entries);
    }

    /// Keeps a user's check or removal apart from a backup by the leader, because restic's lock
    /// would make one of them fail. For a volume, the queue of its home does that.
    pub(super) async fn lock(&self, name: &str) -> Option<tokio::sync::OwnedMutexGuard<()>> {
        if super::repository::is_volume(name) {
            return None;
        }
        self.own_repositories
            .lock(&[name.to_owned()].into())
            .await
            .pop()
    }
}

/// Runs a request on `node`.
pub(crate) async fn call(
    hub: &Hub,
    node: NodeId,
    request: Request,
    mut on_progress: impl FnMut(Progress) + Send,
) -> Result<Outcome, Failure> {
    let mut reconnects = if request.run.is_empty() {
        0
    } else {
        RECONNECTS
    };
    let request = Open::Backup(Box::new(request));

    loop {
        let heard = Notify::new();
        let mut finished = None;
        let on_event = |event: Event| match event {
            Event::Progress(progress) => {
                heard.notify_one();
                on_progress(progress);
            }
            Event::Finished(result) => finished = Some(result),
        };
        let silence = async { while time::timeout(SILENCE, heard.notified()).await.is_ok() {} };
        let problem = tokio::select! {
            ended = relay::events(hub, node, &request, on_event) => {
                ended.err().map_or(Problem::Invalid, |failure| failure.problem)
            }
            () = silence => Problem::Connection(std::io::ErrorKind::TimedOut.into()),
        };

        match (finished, problem) {
            (Some(result), _) => {
                return result.inspect(|outcome| {
                    let names: Vec<_> = outcome.volumes.keys().cloned().collect();
                    hub.note_pause(&names, outcome.pause, true);
                });
            }
            (None, Problem::Connection(_)) if reconnects > 0 => reconnects -= 1,
            (None, problem) => return Err(Failure::other(error_chain(&problem))),
        }
    }
}

/// Runs an action that ends if this future is dropped.
pub(super) async fn perform(hub: &Hub, node: NodeId, action: Action) -> Result<Outcome, Failure> {
    let run = String::new();
    Box::pin(call(hub, node, Request { run, action }, drop::<Progress>)).await
}

/// Returns the backups in a repository, oldest first.
pub(crate) async fn list(
    hub: &Hub,
    node: NodeId,
    repository: Repository,
) -> Result<Vec<Backup>, Failure> {
    let outcome = perform(hub, node, Action::List { repository }).await?;
    Ok(outcome.backups)
}

/// Returns the failure's message with the name of its node.
pub(super) fn describe(state: &State, node: NodeId, failure: &Failure) -> String {
    let problem = Problem::Reported(failure.message.clone());
    relay::Failure { node, problem }.describe(state)
}
