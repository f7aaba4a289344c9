//! Unmounts the kept layers of exited containers, which flushes them to disk.
//!
//! When the kernel unmounts a layer that is kept, it first writes back everything that waits for the disk, whoever wrote it;
//! and whoever lets go of the layer last waits for that. So that a container's end does not, we hold its root until then. What
//! has ended meanwhile is let go of together: for the second layer there is not much left to write.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::sync::{Notify, watch};

use super::discovery::has_ended;
use super::streams::watched;

/// How often ended containers' layers are let go of.
const PERIOD: Duration = Duration::from_secs(2);

pub(super) struct Layers {
    began: Instant,
    mounted: Mutex<HashMap<String, Layer>>,
}

struct Layer {
    /// The container's first process.
    process: OwnedFd,
    /// Somebody waits for it.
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
        // Without descriptors it is unmounted at the container's end.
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
            // Neither is anything lost with, if the other comes first.
            tokio::select! {
                () = tokio::time::sleep(until_next(began.elapsed())) => {}
                () = asked.notified() => {}
            }
            // None of the executor's threads, for whose end a daemon waits. Without one it is done here.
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

    /// Waits until the layer of an ended container is unmounted, as far as we hold it. The container's next process makes sure,
    /// but by questions that the kernel notes in its log.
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
            // Nothing is ever sent: its end is the answer.
            let _ = unmounted.changed().await;
        }
    }
}

/// The same moments for everybody.
fn until_next(elapsed: Duration) -> Duration {
    let over = elapsed.as_millis() % PERIOD.as_millis();
    PERIOD.saturating_sub(Duration::from_millis(u64::try_from(over).unwrap_or(0)))
}
