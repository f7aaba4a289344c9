//! Notifies log followers of new data. They share one inotify instance, because the kernel allows 128 per user.

use std::collections::HashMap;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use super::executor::watched;

/// The inotify instance, which exists while there is a watch.
#[derive(Default)]
pub(super) struct Watches(Mutex<Weak<Instance>>);

struct Instance {
    inotify: Arc<AsyncFd<OwnedFd>>,
    watchers: Arc<Watchers>,
    _reading: AbortOnDropHandle<()>,
}

/// The watchers of each directory, by watch descriptor.
type Watchers = Mutex<HashMap<i32, Vec<Arc<Notify>>>>;

/// A directory that is watched until this is dropped.
pub(super) struct Watch {
    instance: Arc<Instance>,
    number: i32,
    changed: Arc<Notify>,
}

impl Watches {
    /// Watches a directory for files that grow, are created or are moved into it.
    pub(super) fn watch(&self, directory: &Path) -> io::Result<Watch> {
        let instance = self.instance()?;
        let changed = Arc::new(Notify::new());
        let changes = WatchFlags::MODIFY | WatchFlags::CREATE | WatchFlags::MOVED_TO;
        // Locked first, because another watch of the same directory has the same descriptor and may
        // be dropped concurrently.
        let mut watchers = instance.watchers.lock();
        let number = inotify::add_watch(instance.inotify.get_ref(), directory, changes)?;
        watchers.entry(number).or_default().push(changed.clone());
        drop(watchers);
        Ok(Watch {
            instance,
            number,
            changed,
        })
    }

    fn instance(&self) -> io::Result<Arc<Instance>> {
        let mut known = self.0.lock();
        if let Some(instance) = known.upgrade() {
            return Ok(instance);
        }
        let inotify = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        let inotify = Arc::new(watched(inotify, Interest::READABLE)?);
        let watchers: Arc<Watchers> = Arc::default();
        let reading = tokio::spawn(read(inotify.clone(), watchers.clone()));
        let instance = Arc::new(Instance {
            inotify,
            watchers,
            _reading: AbortOnDropHandle::new(reading),
        });
        *known = Arc::downgrade(&instance);
        Ok(instance)
    }
}

impl Watch {
    /// Waits until the directory has changed since the previous call.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut watchers = self.instance.watchers.lock();
        let Some(of_directory) = watchers.get_mut(&self.number) else {
            return;
        };
        of_directory.retain(|other| !Arc::ptr_eq(other, &self.changed));
        if of_directory.is_empty() {
            watchers.remove(&self.number);
            // This fails if the directory was deleted, which already removed the watch.
            let _ = inotify::remove_watch(self.instance.inotify.get_ref(), self.number);
        }
    }
}

async fn read(inotify: Arc<AsyncFd<OwnedFd>>, watchers: Arc<Watchers>) {
    while let Ok(mut ready) = inotify.readable().await {
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(inotify.get_ref(), &mut buffer);
        while let Ok(event) = events.next() {
            let mut watchers = watchers.lock();
            let told: Vec<Arc<Notify>> = if event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
                watchers.values().flatten().cloned().collect()
            } else if event.events().contains(ReadFlags::IGNORED) {
                // The directory was deleted, and its watch descriptor may be reused.
                watchers.remove(&event.wd()).unwrap_or_default()
            } else {
                watchers.get(&event.wd()).cloned().unwrap_or_default()
            };
            drop(watchers);
            for watcher in told {
                watcher.notify_one();
            }
        }
        ready.clear_ready();
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_directory_watcher_receives_events_only_for_its_own_directory() {
        let directory = tempfile::tempdir().expect("a directory");
        let (a, b) = (directory.path().join("a"), directory.path().join("b"));
        fs::create_dir(&a).expect("made");
        fs::create_dir(&b).expect("made");
        let watches = Watches::default();
        let (first, again) = (watches.watch(&a).expect("a"), watches.watch(&a).expect("a"));
        let other = watches.watch(&b).expect("b");
        assert_eq!(first.number, again.number);
        let soon = |watch: &Watch| {
            let changed = watch.changed.clone();
            async move {
                let changed = tokio::time::timeout(Duration::from_millis(500), changed.notified());
                changed.await.is_ok()
            }
        };
        fs::write(a.join("x"), "1").expect("written");
        assert!(soon(&first).await && soon(&again).await);
        assert!(!soon(&other).await);
        drop(first);
        fs::write(a.join("y"), "2").expect("written");
        again.changed().await;
        fs::write(b.join("y"), "2").expect("written");
        other.changed().await;
        drop((again, other));
        assert!(watches.0.lock().upgrade().is_none());
    }
}
