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

#[cfg(test)]
mod tests {
    use std::fs;

    use nix::{
        sys::signal::{Signal, kill},
        unistd::Pid,
    };
    use shoal_types::{
        object::Sensitive,
        wire::backup::{Repository, Target},
    };
    use tokio::io::{Sink, duplex};

    use super::*;
    use crate::restic::prepare;

    async fn wait_until(what: &str, condition: impl Fn() -> bool) {
        let wait = async {
            while !condition() {
                time::sleep(POLL_INTERVAL).await;
            }
        };
        let result = time::timeout(Duration::from_mins(2), wait).await;
        result.expect(what);
    }

    /// Omits the temporary file of a lock that is still being written.
    fn count_locks(directory: &Path) -> usize {
        let files = fs::read_dir(directory.join("shop/locks")).unwrap();
        let names = files.map(|file| file.unwrap().file_name());
        names.filter(|name| name.len() == 64).count()
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_cancelled_or_killed_backup_leaves_no_lock() {
        let [directory, scratch] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let repository = Repository {
            target: Target {
                address: directory.path().display().to_string(),
                marker: "0123456789abcdef".to_owned(),
                ..Target::default()
            },
            path: "shop".to_owned(),
            password: Sensitive("password".to_owned()),
        };
        prepare(&repository.target).await.unwrap();

        for is_cancelled in [true, false] {
            let restic = Restic::open(&repository, scratch.path()).await.unwrap();
            restic.init(None).await.unwrap();

            let (_writer, endless) = duplex(1);
            let call = Call::writing(&["backup", "--stdin"]);
            let mut backup = Box::pin(restic.pipe(&call, endless, None::<Sink>));
            tokio::select! {
                result = &mut backup => panic!("the backup ended: {:?}", result.err()),
                () = wait_until("a lock exists", || count_locks(directory.path()) == 1) => {}
            }

            if is_cancelled {
                drop(backup);
            } else {
                let pid = *restic.lock_owners.lock().first().unwrap();
                kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL).unwrap();
                assert!(backup.await.is_err());
            }
            drop(restic);

            let is_clean = || fs::read_dir(scratch.path()).unwrap().count() == 0;
            wait_until("the temporary directory is removed", is_clean).await;
            assert_eq!(
                count_locks(directory.path()),
                0,
                "cancelled: {is_cancelled}"
            );
        }
    }
}
