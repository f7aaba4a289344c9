//! Stores the node's recent events and broadcasts new ones.
//!
//! Swarm events come from commits, container events from the engine, and image and volume events also from API requests. Events
//! from before the daemon started are not included.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
};

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use shoal_engine::clock::now;
use shoal_manager::{Commit, Commits, RecvError};
use shoal_types::{NodeId, Timestamp};
use tokio::{
    sync::{broadcast, mpsc, oneshot},
    time::{Duration, sleep},
};
use tokio_stream::wrappers::WatchStream;

use super::{
    container_events::local_event,
    swarm_events::{leader_changed, of_commit},
};
use crate::{
    swarm::{Membership, SwarmState},
    wire::Event,
};

/// The number of stored events, and how far a reader may fall behind (moby `daemon/events`).
const KEPT: usize = 256;
const BEHIND: usize = 1024;

/// How often a node that is not a manager checks whether it has become one.
const SWARM_PERIOD: Duration = Duration::from_secs(5);

pub(crate) struct Journal {
    kept: Mutex<VecDeque<Arc<Event>>>,
    live: broadcast::Sender<Arc<Event>>,
    /// Asks the recorder to catch up. It replies when it has.
    asked: mpsc::Sender<oneshot::Sender<()>>,
}

impl Journal {
    /// Starts recording the events of `membership` until it is dropped.
    pub(in crate::server) fn start(
        membership: &Arc<dyn Membership>,
        events: BoxStream<'static, Event>,
    ) -> Arc<Self> {
        let (asked, asks) = mpsc::channel(16);
        let journal = Arc::new(Self {
            kept: Mutex::new(VecDeque::new()),
            live: broadcast::Sender::new(BEHIND),
            asked,
        });
        let recorder = Recorder {
            membership: Arc::downgrade(membership),
            journal: Arc::downgrade(&journal),
            began: now(),
            swarm: None,
            leadership: stream::pending().boxed(),
            leader: None,
        };
        tokio::spawn(recorder.run(events, asks));
        journal
    }

    /// Waits until the events of all earlier commits are recorded.
    pub(in crate::server) async fn catch_up(&self) {
        let (done, answer) = oneshot::channel();
        if self.asked.send(done).await.is_ok() {
            // A recorder that has stopped has nothing left to record.
            let _ = answer.await;
        }
    }

    /// Returns the stored events from the given time, and a receiver for new ones.
    pub(in crate::server) fn read(
        &self,
        since: Timestamp,
    ) -> (Vec<Arc<Event>>, broadcast::Receiver<Arc<Event>>) {
        let kept = self.kept.lock();
        let past = kept.iter().filter(|event| event.time_nano >= since.0);
        (past.cloned().collect(), self.live.subscribe())
    }

    pub(in crate::server) fn record(&self, event: Event) {
        let event = Arc::new(event);
        let mut kept = self.kept.lock();
        if kept.len() == KEPT {
            kept.pop_front();
        }
        kept.push_back(event.clone());
        // There may be no subscriber.
        let _ = self.live.send(event);
    }

    /// Records that pruning objects of `kind` freed `reclaimed` bytes.
    pub(in crate::server) fn note_pruned(&self, kind: &'static str, reclaimed: u64) {
        self.note(kind, "prune", "", [("reclaimed", &reclaimed.to_string())]);
    }

    /// Records an event of the image with this ID and name.
    pub(in crate::server) fn note_image(&self, action: &str, id: &str, name: &str) {
        self.note("image", action, id, [("name", name)]);
    }

    /// Records an event with the current time.
    pub(in crate::server) fn note<const N: usize>(
        &self,
        kind: &'static str,
        action: &str,
        id: &str,
        attributes: [(&str, &str); N],
    ) {
        let attributes = attributes.map(|(key, value)| (key.to_owned(), value.to_owned()));
        self.record(local_event(
            now(),
            kind,
            action,
            id.to_owned(),
            attributes.into(),
        ));
    }
}

impl shoal_buildkit::server::Events for Journal {
    fn image_stored(&self, id: &str, tags: &[String]) {
        self.note_image("create", id, id);
        for tag in tags {
            self.note_image("tag", id, tag.as_str());
        }
    }

    fn image_pushed(&self, tag: &str) {
        let name = tag.rsplit_once(':').map_or(tag, |(name, _)| name);
        self.note_image("push", tag, name);
    }

    fn cache_pruned(&self, bytes: u64) {
        self.note_pruned("builder", bytes);
    }
}

struct Recorder {
    membership: Weak<dyn Membership>,
    journal: Weak<Journal>,
    /// A manager that starts replays its commits, which must not produce events.
    began: Timestamp,
    swarm: Option<Commits>,
    /// Wakes when the leader may have changed.
    leadership: BoxStream<'static, ()>,
    leader: Option<NodeId>,
}

impl Recorder {
    async fn run(
        mut self,
        local: BoxStream<'static, Event>,
        mut asks: mpsc::Receiver<oneshot::Sender<()>>,
    ) {
        // A stream that has ended must not wake the loop again.
        let mut local = local.chain(stream::pending());
        loop {
            self.follow_swarm();
            // Cancel-safe: an item is taken from a stream only when it is ready. Events come first, so that a catch-up request is
            // answered after them.
            tokio::select! {
                biased;
                commit = next(&mut self.swarm) => match commit {
                    Ok(commit) if commit.at < self.began => {}
                    Ok(commit) => self.record(of_commit(&commit)),
                    // As in Docker, a slow reader loses the events that it missed.
                    Err(RecvError::Lagged { .. }) => {}
                    Err(RecvError::Closed) => {
                        self.swarm = None;
                        self.leadership = stream::pending().boxed();
                        self.leader = None;
                    }
                },
                Some(event) = local.next() => self.record([event]),
                Some(()) = self.leadership.next() => self.check_leader(),
                ask = asks.recv() => {
                    let Some(done) = ask else { return };
                    // The requester may have gone away.
                    let _ = done.send(());
                }
                () = sleep(SWARM_PERIOD), if self.swarm.is_none() => {}
            }
            if self.membership.strong_count() == 0 {
                return;
            }
        }
    }

    fn record(&self, events: impl IntoIterator<Item = Event>) {
        if let Some(journal) = self.journal.upgrade() {
            events.into_iter().for_each(|event| journal.record(event));
        }
    }

    /// Subscribes to the swarm's changes if the node is a manager.
    fn follow_swarm(&mut self) {
        if self.swarm.is_none()
            && let Some(membership) = self.membership.upgrade()
            && let SwarmState::Active(swarm) = membership.swarm()
            && let Some(control) = swarm.control
        {
            self.swarm = Some(control.changes());
            let changes = WatchStream::new(control.leadership()).map(drop);
            self.leadership = changes.chain(stream::pending()).boxed();
        }
    }

    /// The first known leader produces no event.
    fn check_leader(&mut self) {
        let Some(membership) = self.membership.upgrade() else {
            return;
        };
        if let SwarmState::Active(swarm) = membership.swarm()
            && let (Some(leader), Some(control)) = (swarm.leader, &swarm.control)
            && let Some(before) = self.leader.replace(leader)
            && before != leader
        {
            self.record(leader_changed(
                &control.local_state(),
                &before,
                &leader,
                now(),
            ));
        }
    }
}

async fn next(commits: &mut Option<Commits>) -> Result<Arc<Commit>, RecvError> {
    match commits {
        Some(commits) => commits.recv().await,
        None => std::future::pending().await,
    }
}
