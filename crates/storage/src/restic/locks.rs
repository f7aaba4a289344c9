//! Removes the locks that a killed restic leaves in its repository.
//!
//! restic recognises such a lock at once on the host that created it, and elsewhere only after 30
//! minutes. The next job may run on another node, for example after an election.

use std::{mem, path::Path, time::Duration};

use parking_lot::Mutex;
use shoal_types::wire::backup::{Failure, FailureKind};
use tokio::{runtime::Handle, sync::watch, time};

use super::{
    Restic,
    run::{Call, Output, STOP_TIMEOUT},
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Restic {
    /// Runs a command, and repeats it if only a stale lock was in its way.
    pub(super) async fn run_locking(&self, call: &Call) -> Result<Output, Failure> {
        match self.run(call).await {
            Err(failure) if failure.kind == FailureKind::Locked => {
                self.unlock().await?;
                self.run(call).await
            }
            result => result,
        }
    }

    /// Removes only stale locks, so it is safe beside a user's restic.
    pub(super) async fn unlock(&self) -> Result<(), Failure> {
        self.run(&Call::writing(&["unlock"])).await.map(drop)
    }

    /// Spawns a task that removes the locks of killed processes, and then the temporary directory.
    /// Returns `false` if there is no such process or no runtime.
    pub(super) fn spawn_unlock(&mut self) -> bool {
        let killed = mem::take(self.lock_owners.get_mut());
        let Some(runtime) = Handle::try_current().ok().filter(|_| !killed.is_empty()) else {
            return false;
        };

        let restic = Self {
            cgroups: self.cgroups.clone(),
            proxies: self.proxies.clone(),
            progress: watch::Sender::default(),
            repository: self.repository.clone(),
            program: self.program.clone(),
            scratch: self.scratch.clone(),
            lock_owners: Mutex::default(),
        };
        runtime.spawn(async move {
            // A lock is stale only when its process has been reaped.
            for pid in killed {
                let _ = time::timeout(STOP_TIMEOUT, wait_until_reaped(pid)).await;
            }

            if let Err(error) = restic.unlock().await {
                let repository = &restic.repository.path;
                tracing::warn!(repository, %error, "failed to remove the lock of a stopped restic");
            }
        });
        true
    }
}

async fn wait_until_reaped(pid: u32) {
    while Path::new(&format!("/proc/{pid}")).exists() {
        time::sleep(POLL_INTERVAL).await;
    }
}
