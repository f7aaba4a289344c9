//! A pool of idle and pending connections to other managers.

use std::{collections::HashMap, hash::Hash, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::oneshot, time::timeout};

/// The maximum number of idle connections per key.
const MAX_IDLE: usize = 4;
/// The maximum number of concurrent connection attempts per key. Further callers wait for a
/// connection to be returned.
const MAX_CONNECTING: usize = 4;
/// The connect timeout. It is longer than the caller's timeout, within which a busy machine might
/// never connect. It is short enough that attempts started while a host was down do not delay the
/// first one after it returns.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(800);

/// Connections of type `S`, keyed by destination.
pub(super) struct Pool<K, S>(Arc<Mutex<HashMap<K, Entry<S>>>>);

struct Entry<S> {
    idle: Vec<S>,
    connecting: usize,
}

impl<S> Default for Entry<S> {
    fn default() -> Self {
        Self {
            idle: Vec::new(),
            connecting: 0,
        }
    }
}

impl<K, S> Default for Pool<K, S> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K, S> Pool<K, S>
where
    K: Hash + Eq + Clone + Send + 'static,
    S: Send + 'static,
{
    pub(super) fn take(&self, key: &K) -> Option<S> {
        self.0.lock().get_mut(key)?.idle.pop()
    }

    pub(super) fn give_back(&self, key: K, stream: S) {
        let mut entries = self.0.lock();
        let idle = &mut entries.entry(key).or_default().idle;
        if idle.len() < MAX_IDLE {
            idle.push(stream);
        }
    }

    /// Drops the key's idle connections. If one is broken, the others of the same age are too.
    pub(super) fn forget(&self, key: &K) {
        if let Some(entry) = self.0.lock().get_mut(key) {
            entry.idle.clear();
        }
    }

    /// Opens a connection with `connect`. If the caller stops waiting, the attempt continues and
    /// the connection is added to the pool. Returns `None` on timeout, or if too many attempts are
    /// in progress.
    pub(super) async fn open<E: Send + 'static>(
        &self,
        key: K,
        connect: impl Future<Output = Result<S, E>> + Send + 'static,
    ) -> Option<Result<S, E>> {
        {
            let mut entries = self.0.lock();
            let entry = entries.entry(key.clone()).or_default();
            if entry.connecting == MAX_CONNECTING {
                return None;
            }
            entry.connecting += 1;
        }
        let (sender, opened) = oneshot::channel();
        let pool = Self(self.0.clone());
        tokio::spawn(async move {
            let connected = timeout(CONNECT_TIMEOUT, connect).await.ok();
            if let Some(entry) = pool.0.lock().get_mut(&key) {
                entry.connecting -= 1;
            }
            if let Err(Some(Ok(stream))) = sender.send(connected) {
                pool.give_back(key, stream);
            }
        });
        opened.await.ok().flatten()
    }
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, future};

    use super::*;

    #[tokio::test]
    async fn a_connection_that_comes_too_late_for_one_is_there_for_the_next() {
        let pool = Pool::<&str, u8>::default();
        let (answers, answered) = oneshot::channel();
        let connect = async move { Ok::<u8, Infallible>(answered.await.unwrap()) };
        {
            let connecting = pool.open("peer", connect);
            tokio::pin!(connecting);
            assert!(futures_util::poll!(connecting.as_mut()).is_pending());
        }
        assert_eq!(pool.take(&"peer"), None);
        answers.send(7).unwrap();
        while pool.take(&"peer") != Some(7) {
            tokio::task::yield_now().await;
        }
        assert_eq!(pool.0.lock()["peer"].connecting, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_to_one_peer_are_few_and_end() {
        let pool = Pool::<&str, u8>::default();
        let never = || future::pending::<Result<u8, Infallible>>();
        let attempts = (0..MAX_CONNECTING).map(|_| pool.open("peer", never()));
        let mut attempts = futures_util::future::join_all(attempts);
        assert!(futures_util::poll!(&mut attempts).is_pending());
        assert_eq!(pool.open("peer", never()).await, None, "one too many");
        assert_eq!(attempts.await, vec![None; MAX_CONNECTING]);
        let opened = pool.open("peer", future::ready(Ok::<_, Infallible>(1)));
        assert_eq!(opened.await, Some(Ok(1)));
    }
}
