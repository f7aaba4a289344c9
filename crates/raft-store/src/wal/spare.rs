//! Preallocates the next segment on a separate thread, so that writes never wait for it.
//!
//! This detects a full disk while the current segment still has room. New proposals are then refused, and allocation is
//! retried until there is space.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread::JoinHandle,
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::segment;

const RETRY: Duration = Duration::from_secs(1);

pub(super) struct Spare {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    path: PathBuf,
    bytes: u64,
    state: Mutex<State>,
    changed: Condvar,
}

enum State {
    Wanted,
    Ready(File),
    Failed(io::Error),
    Stopped,
}

/// A handle for reading the status of the spare segment.
#[derive(Clone)]
pub(super) struct SpareStatus(Arc<Shared>);

impl Spare {
    pub(super) fn new(dir: &Path, bytes: u64) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            path: dir.join("next.tmp"),
            bytes,
            state: Mutex::new(State::Wanted),
            changed: Condvar::new(),
        });
        let thread = std::thread::Builder::new()
            .name("wal-spare".to_owned())
            .spawn({
                let shared = shared.clone();
                move || shared.run()
            })?;
        Ok(Self {
            shared,
            thread: Some(thread),
        })
    }

    pub(super) fn status(&self) -> SpareStatus {
        SpareStatus(self.shared.clone())
    }

    pub(super) fn is_ready(&self) -> bool {
        matches!(*self.shared.state.lock(), State::Ready(_))
    }

    /// Waits for the spare segment, renames it to `to`, and starts allocating the next one.
    pub(super) fn take(&self, to: &Path) -> io::Result<File> {
        let mut state = self.shared.state.lock();
        if matches!(*state, State::Failed(_)) {
            *state = State::Wanted;
            self.shared.changed.notify_all();
        }
        while matches!(*state, State::Wanted) {
            self.shared.changed.wait(&mut state);
        }
        match &*state {
            State::Failed(error) => Err(copy_of(error)),
            State::Wanted | State::Stopped => Err(io::ErrorKind::BrokenPipe.into()),
            State::Ready(_) => {
                fs::rename(&self.shared.path, to)?;
                let State::Ready(file) = std::mem::replace(&mut *state, State::Wanted) else {
                    unreachable!("it was ready and the lock is held");
                };
                self.shared.changed.notify_all();
                Ok(file)
            }
        }
    }
}

impl SpareStatus {
    /// Returns the error of the last allocation attempt, if it failed.
    pub(super) fn failure(&self) -> Option<io::Error> {
        match &*self.0.state.lock() {
            State::Failed(error) => Some(copy_of(error)),
            _ => None,
        }
    }
}

impl Shared {
    fn run(&self) {
        let mut state = self.state.lock();
        loop {
            match &*state {
                State::Stopped => return,
                State::Ready(_) => self.changed.wait(&mut state),
                State::Failed(_) => {
                    let wait = self.changed.wait_for(&mut state, RETRY);
                    // The state stays `Failed` until an attempt succeeds.
                    if wait.timed_out() && matches!(*state, State::Failed(_)) {
                        self.allocate(&mut state);
                    }
                }
                State::Wanted => self.allocate(&mut state),
            }
        }
    }

    /// Allocates the segment without holding the lock, and publishes the result.
    fn allocate(&self, state: &mut MutexGuard<'_, State>) {
        let made = MutexGuard::unlocked(state, || {
            segment::zeroed(&self.path, self.bytes).inspect_err(|_| {
                // A partial file would only waste space on a full disk.
                let _ = fs::remove_file(&self.path);
            })
        });
        let state = &mut **state;
        if matches!(state, State::Stopped) {
            return;
        }
        *state = match made {
            Ok(file) => State::Ready(file),
            Err(error) => {
                if !matches!(state, State::Failed(_)) {
                    tracing::error!(
                        path = %self.path.display(),
                        bytes = self.bytes,
                        error = %error,
                        "failed to preallocate the next raft log segment"
                    );
                }
                State::Failed(error)
            }
        };
        self.changed.notify_all();
    }
}

impl Drop for Spare {
    fn drop(&mut self) {
        *self.shared.state.lock() = State::Stopped;
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        let _ = fs::remove_file(&self.shared.path);
    }
}

/// Copies an `io::Error`, which is not `Clone`, so that it can be reported to several callers.
pub(crate) fn copy_of(error: &io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(code) => io::Error::from_raw_os_error(code),
        None => io::Error::new(error.kind(), error.to_string()),
    }
}
