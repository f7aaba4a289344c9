//! What has happened, as the node saw it: the newest events, and those to come.
//!
//! Events of the swarm come from its commits, those of containers from the node's worker half as it brings them about,
//! those of images and volumes also from the requests that this API answered. Nothing from before the daemon began is
//! among them: it was told then.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
};

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use shoal_engine::clock::now;
use shoal_types::{NodeId, Timestamp};
use tokio::{
    sync::{broadcast, mpsc, oneshot},
    time::{Duration, sleep},
};

use super::events::{leader_changed, local_event, of_change};
use crate::{
    engine::{BoxStream, Changes, LocalEngine, SwarmState},
    wire::Event,
};

/// Events that are kept, and how far a reader may fall behind (moby `daemon/events`).
const KEPT: usize = 256;
const BEHIND: usize = 1024;

/// How often a node that manages no swarm looks whether it does now.
const SWARM_PERIOD: Duration = Duration::from_secs(5);

pub(crate) struct Journal {
    kept: Mutex<VecDeque<Arc<Event>>>,
    live: broadcast::Sender<Arc<Event>>,
    /// Asks the recorder to be up to date, and is answered when it is.
    asked: mpsc::Sender<oneshot::Sender<()>>,
}

impl Journal {
    /// Starts to record what happens to `local`, for as long as it lives.
    pub(super) fn start(
        local: &Arc<dyn LocalEngine>,
        events: BoxStream<'static, Event>,
    ) -> Arc<Self> {
        let (asked, asks) = mpsc::channel(16);
        let journal = Arc::new(Self {
            kept: Mutex::new(VecDeque::new()),
            live: broadcast::Sender::new(BEHIND),
            asked,
        });
        let recorder = Recorder {
            local: Arc::downgrade(local),
            journal: Arc::downgrade(&journal),
            began: now(),
            swarm: None,
            leadership: stream::pending().boxed(),
            leader: None,
        };
        tokio::spawn(recorder.run(events, asks));
        journal
    }

    /// Done when everything that has been committed so far is seen.
    pub(super) async fn catch_up(&self) {
        let (done, answer) = oneshot::channel();
        if self.asked.send(done).await.is_ok() {
            // A recorder that has ended has nothing to record any more.
            let _ = answer.await;
        }
    }

    /// The kept events since then, and all that follow.
    pub(super) fn read(
        &self,
        since: Timestamp,
    ) -> (Vec<Arc<Event>>, broadcast::Receiver<Arc<Event>>) {
        let kept = self.kept.lock();
        let past = kept.iter().filter(|event| event.time_nano >= since.0);
        (past.cloned().collect(), self.live.subscribe())
    }

    pub(super) fn record(&self, event: Event) {
        let event = Arc::new(event);
        let mut kept = self.kept.lock();
        if kept.len() == KEPT {
            kept.pop_front();
        }
        kept.push_back(event.clone());
        // Nobody may be listening.
        let _ = self.live.send(event);
    }

    /// What a pruning of `kind` gave back, in bytes.
    pub(super) fn note_pruned(&self, kind: &'static str, reclaimed: u64) {
        self.note(kind, "prune", "", [("reclaimed", &reclaimed.to_string())]);
    }

    /// An event of an image or a volume, now.
    pub(super) fn note<const N: usize>(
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
        self.note("image", "create", id, [("name", id)]);
        for tag in tags {
            self.note("image", "tag", id, [("name", tag.as_str())]);
        }
    }

    fn cache_pruned(&self, bytes: u64) {
        self.note_pruned("builder", bytes);
    }
}

struct Recorder {
    local: Weak<dyn LocalEngine>,
    journal: Weak<Journal>,
    /// A manager that starts applies commits again, which are no news.
    began: Timestamp,
    swarm: Option<Changes>,
    /// Wakes when somebody else may lead the swarm.
    leadership: BoxStream<'static, ()>,
    leader: Option<NodeId>,
}

impl Recorder {
    async fn run(
        mut self,
        local: BoxStream<'static, Event>,
        mut asks: mpsc::Receiver<oneshot::Sender<()>>,
    ) {
        // A stream that has ended must not wake anybody again.
        let mut local = local.chain(stream::pending());
        loop {
            self.follow_swarm();
            // Each arm may be dropped at its await: nothing is taken from a stream before it is ready. What happened comes
            // first, so that whoever asks is answered after it.
            tokio::select! {
                biased;
                change = next(&mut self.swarm) => match change {
                    Some(change) if change.at < self.began => {}
                    Some(change) => self.record(of_change(&change)),
                    None => {
                        self.swarm = None;
                        self.leadership = stream::pending().boxed();
                        self.leader = None;
                    }
                },
                Some(event) = local.next() => self.record([event]),
                Some(()) = self.leadership.next() => self.look_who_leads(),
                ask = asks.recv() => {
                    let Some(done) = ask else { return };
                    // Whoever asked may be gone.
                    let _ = done.send(());
                }
                () = sleep(SWARM_PERIOD), if self.swarm.is_none() => {}
            }
            if self.local.strong_count() == 0 {
                return;
            }
        }
    }

    fn record(&self, events: impl IntoIterator<Item = Event>) {
        if let Some(journal) = self.journal.upgrade() {
            events.into_iter().for_each(|event| journal.record(event));
        }
    }

    /// Begins to listen to the swarm that the node manages, when it does.
    fn follow_swarm(&mut self) {
        if self.swarm.is_none()
            && let Some(local) = self.local.upgrade()
            && let SwarmState::Active(swarm) = local.swarm()
            && let Some(control) = swarm.control
        {
            self.swarm = Some(control.changes());
            self.leadership = control.leadership().chain(stream::pending()).boxed();
        }
    }

    /// The first leader that is known is no event.
    fn look_who_leads(&mut self) {
        let Some(local) = self.local.upgrade() else {
            return;
        };
        if let SwarmState::Active(swarm) = local.swarm()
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

async fn next(changes: &mut Option<Changes>) -> Option<crate::engine::Change> {
    match changes {
        Some(changes) => changes.next().await,
        None => std::future::pending().await,
    }
}
