//! A feed of recent commits, for consumers that need each change and not only the current state.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use shoal_state::ObjectChange;
use shoal_types::{Timestamp, Version};
use tokio::sync::watch;

/// One applied command.
#[derive(Debug, Clone, PartialEq)]
pub struct Commit {
    pub version: Version,
    /// The commit's time on the state's clock.
    pub at: Timestamp,
    /// The changes, in the order they were applied.
    pub changes: Vec<ObjectChange>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecvError {
    /// The receiver fell behind and missed commits. It continues after `now`; read the state for the earlier changes.
    #[error("commits up to version {now} were missed")]
    Lagged { now: Version },
    #[error("the store is shut down")]
    Closed,
}

#[derive(Clone)]
pub(crate) struct Feed(Arc<Inner>);

struct Inner {
    ring: Mutex<Ring>,
    /// The newest version. The channel closes when the store is dropped.
    newest: watch::Sender<Version>,
    limits: FeedLimits,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct FeedLimits {
    pub(crate) commits: usize,
    /// The number of stored changes. Each keeps two versions of an object in memory.
    pub(crate) changes: usize,
}

#[derive(Default)]
struct Ring {
    commits: VecDeque<Arc<Commit>>,
    changes: usize,
    /// The ring holds exactly the commits after this version.
    floor: Version,
    newest: Version,
}

impl Feed {
    pub(crate) fn new(start: Version, limits: FeedLimits) -> Self {
        let ring = Ring {
            floor: start,
            newest: start,
            ..Ring::default()
        };
        Self(Arc::new(Inner {
            ring: Mutex::new(ring),
            newest: watch::channel(start).0,
            limits,
        }))
    }

    /// Adds commits, up to version `newest`, and wakes receivers.
    pub(crate) fn push(&self, commits: impl IntoIterator<Item = Commit>, newest: Version) {
        let mut ring = self.0.ring.lock();
        for commit in commits {
            ring.changes += commit.changes.len();
            ring.commits.push_back(Arc::new(commit));
        }
        while ring.commits.len() > self.0.limits.commits
            || (ring.changes > self.0.limits.changes && ring.commits.len() > 1)
        {
            let Some(oldest) = ring.commits.pop_front() else {
                break;
            };
            ring.changes -= oldest.changes.len();
            ring.floor = oldest.version;
        }
        ring.newest = newest;
        drop(ring);
        self.0.newest.send_replace(newest);
    }

    /// Clears the feed after the state was replaced, because the individual changes are unknown.
    pub(crate) fn reset(&self, version: Version) {
        *self.0.ring.lock() = Ring {
            floor: version,
            newest: version,
            ..Ring::default()
        };
        self.0.newest.send_replace(version);
    }

    /// Returns a receiver for the commits after `version`, or after the current version if it is `None`.
    pub(crate) fn receiver(&self, version: Option<Version>) -> Commits {
        let newest = self.0.newest.subscribe();
        let after = version.unwrap_or_else(|| self.0.ring.lock().newest);
        Commits {
            ring: Arc::downgrade(&self.0),
            newest,
            after,
        }
    }
}

/// Receives every applied command in order.
pub struct Commits {
    ring: std::sync::Weak<Inner>,
    newest: watch::Receiver<Version>,
    after: Version,
}

impl Commits {
    /// Waits for the next commit. This method is cancel safe.
    pub async fn recv(&mut self) -> Result<Arc<Commit>, RecvError> {
        loop {
            self.newest.borrow_and_update();
            if let Some(next) = self.try_recv()? {
                return Ok(next);
            }
            if self.newest.changed().await.is_err() {
                return Err(RecvError::Closed);
            }
        }
    }

    /// Returns the next commit up to `version`, or `None` after the last of them. A state is
    /// published before its commits, so this waits for them. This method is cancel safe.
    pub async fn recv_until(&mut self, version: Version) -> Result<Option<Arc<Commit>>, RecvError> {
        self.newest
            .wait_for(|newest| *newest >= version)
            .await
            .map_err(|_closed| RecvError::Closed)?;
        self.next_if(|commit| commit.version <= version)
    }

    /// Continues with the commit after `version`, for a receiver that has read the state at it.
    pub fn continue_after(&mut self, version: Version) {
        self.after = version;
    }

    /// Continues with the oldest commit that the feed still has. Returns the version before that commit.
    pub fn rewind(&mut self) -> Version {
        if let Some(feed) = self.ring.upgrade() {
            self.after = feed.ring.lock().floor;
        }
        self.after
    }

    /// Returns the next commit if one is available.
    pub fn try_recv(&mut self) -> Result<Option<Arc<Commit>>, RecvError> {
        self.next_if(|_| true)
    }

    fn next_if(
        &mut self,
        is_wanted: impl Fn(&Commit) -> bool,
    ) -> Result<Option<Arc<Commit>>, RecvError> {
        let feed = self.ring.upgrade().ok_or(RecvError::Closed)?;
        let ring = feed.ring.lock();
        if self.after < ring.floor {
            self.after = ring.newest;
            return Err(RecvError::Lagged { now: ring.newest });
        }
        let at = ring.commits.partition_point(|c| c.version <= self.after);
        let next = ring.commits.get(at).filter(|c| is_wanted(c)).cloned();
        if let Some(commit) = &next {
            self.after = commit.version;
        }
        Ok(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: FeedLimits = FeedLimits {
        commits: 3,
        changes: 100,
    };

    fn commit(version: u64) -> Commit {
        Commit {
            version: Version(version),
            at: Timestamp(0),
            changes: Vec::new(),
        }
    }

    #[tokio::test]
    async fn a_lagging_subscriber_is_told_that_it_has_missed_commits() {
        let feed = Feed::new(Version(10), LIMITS);
        let mut receiver = feed.receiver(None);
        feed.push([commit(11), commit(13)], Version(14));
        assert_eq!(receiver.recv().await.map(|c| c.version), Ok(Version(11)));
        assert_eq!(receiver.recv().await.map(|c| c.version), Ok(Version(13)));
        assert_eq!(receiver.try_recv(), Ok(None));
        feed.push([15, 16, 17, 18].map(commit), Version(18));
        let lagged = RecvError::Lagged { now: Version(18) };
        assert_eq!(receiver.recv().await, Err(lagged));
        feed.push([commit(19)], Version(19));
        assert_eq!(receiver.recv().await.map(|c| c.version), Ok(Version(19)));
        drop(feed);
        assert_eq!(receiver.recv().await, Err(RecvError::Closed));
    }

    #[tokio::test]
    async fn a_subscriber_can_catch_up_with_exactly_one_version() {
        let feed = Feed::new(Version(10), LIMITS);
        let mut receiver = feed.receiver(None);
        let receive = async {
            let mut versions = Vec::new();
            while let Some(commit) = receiver.recv_until(Version(12)).await.unwrap() {
                versions.push(commit.version.0);
            }
            versions
        };
        let publish = async {
            tokio::task::yield_now().await;
            feed.push([11, 13].map(commit), Version(13));
        };

        assert_eq!(tokio::join!(receive, publish).0, [11]);
        assert_eq!(receiver.try_recv(), Ok(Some(Arc::new(commit(13)))));
    }

    #[test]
    fn the_change_feed_drops_its_oldest_entries_when_it_is_full() {
        let feed = Feed::new(Version(10), LIMITS);
        feed.push([11, 12, 13, 14].map(commit), Version(14));
        let since = |version| {
            let mut commits = feed.receiver(Some(Version(version)));
            let versions = std::iter::from_fn(|| commits.try_recv().transpose());
            versions
                .map(|c| c.map(|c| c.version.0))
                .collect::<Result<Vec<_>, _>>()
        };
        assert_eq!(since(12), Ok(vec![13, 14]));
        assert_eq!(since(11), Ok(vec![12, 13, 14]));
        assert_eq!(since(14), Ok(vec![]));
        assert_eq!(since(10), Err(RecvError::Lagged { now: Version(14) }));
        let mut receiver = feed.receiver(None);
        assert_eq!(receiver.rewind(), Version(11));
        assert_eq!(receiver.try_recv(), Ok(Some(Arc::new(commit(12)))));
        feed.reset(Version(30));
        assert!(since(14).is_err() && since(30) == Ok(vec![]));
    }
}
