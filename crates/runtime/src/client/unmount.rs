//! Unmounts the kept layers of exited containers, which flushes them to disk.
//!
//! Unmounting a kept layer first flushes all dirty data to the disk, including that of other processes, and blocks the process
//! that drops the last reference. The client holds the container's root so that this does not delay the container's exit.
//! Roots are released in batches, because little is left to flush after the first.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::sync::{Notify, watch};

use super::discovery::has_ended;
use super::executor::watched;

/// How often the layers of exited containers are released.
const PERIOD: Duration = Duration::from_secs(2);

pub(super) struct Layers {
    began: Instant,
    mounted: Mutex<HashMap<String, Layer>>,
}

struct Layer {
    /// The container's first process.
    process: OwnedFd,
    /// Notified when a caller waits for the unmount.
    hurry: Arc<Notify>,
    /// Closes when it is unmounted.
    unmounted: watch::Receiver<()>,
}

impl Default for Layers {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            mounted: Mutex::default(),
        }
    }
}

impl Layers {
    /// Takes the root directory of a running container, and its first process.
    pub(super) fn hold(&self, id: &str, pidfd: &OwnedFd, root: OwnedFd) {
        // If descriptors run out, the layer is unmounted when the container exits.
        let (Ok(process), Ok(ended)) = (pidfd.try_clone(), pidfd.try_clone()) else {
            return;
        };
        let (done, unmounted) = watch::channel(());
        let hurry = Arc::new(Notify::new());
        let began = self.began;
        let asked = Arc::clone(&hurry);
        tokio::spawn(async move {
            if let Ok(ended) = watched(ended, Interest::READABLE) {
                let _ = ended.readable().await;
            }
            // Both arms are cancel-safe.
            tokio::select! {
                () = tokio::time::sleep(until_next(began.elapsed())) => {}
                () = asked.notified() => {}
            }
            // Not an executor thread, because the daemon waits for those at shutdown. If spawning fails,
            // the root is dropped here.
            let thread = std::thread::Builder::new().name("unmount".to_owned());
            let _ = thread.spawn(move || {
                drop(root);
                drop(done);
            });
        });
        let layer = Layer {
            process,
            hurry,
            unmounted,
        };
        let mut mounted = self.mounted.lock();
        mounted.retain(|_, layer| layer.unmounted.has_changed().is_ok());
        mounted.insert(id.to_owned(), layer);
    }

    /// Waits until this client has released the layer of an exited container. The container's next process also checks that it
    /// is unmounted, but that check writes to the kernel log.
    pub(super) async fn unmounted(&self, id: &str) {
        let unmounted = {
            let mounted = self.mounted.lock();
            let ended = |layer: &&Layer| has_ended(&layer.process).unwrap_or(true);
            mounted.get(id).filter(ended).map(|layer| {
                layer.hurry.notify_one();
                layer.unmounted.clone()
            })
        };
        if let Some(mut unmounted) = unmounted {
            // Nothing is ever sent: closing the channel is the signal.
            let _ = unmounted.changed().await;
        }
    }
}

/// Returns the time until the next period begins, which is the same for all containers.
fn until_next(elapsed: Duration) -> Duration {
    let over = elapsed.as_millis() % PERIOD.as_millis();
    PERIOD.saturating_sub(Duration::from_millis(u64::try_from(over).unwrap_or(0)))
}
