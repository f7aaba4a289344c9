//! Applies the swarm's autolock setting to the manager's keys on disk.

use std::time::Duration;

use shoal_manager::State;
use tokio::time;

use super::{connector::Connector, error::MemberError, state::Member};

/// The number of attempts, and the interval between them, when waiting for the local state to catch up with the Raft log.
const CATCH_UP: (u32, Duration) = (50, Duration::from_millis(20));

impl Member {
    /// Encrypts the manager's keys with the swarm's unlock key, or decrypts them if there is none.
    pub(crate) async fn sync_autolock(&self) -> Result<(), MemberError> {
        let Some(manager) = self.manager() else {
            return Ok(());
        };
        let control = manager.control();
        for _ in 0..CATCH_UP.0 {
            if !self.autolock_differs(&control.local_state()) {
                return Ok(());
            }
            // Wait until the state has caught up, because a stale state may hold an older unlock key or none.
            if control.is_caught_up()
                && let Some(cluster) = control.local_state().cluster()
            {
                let dirs = &self.parts.dirs;
                let credentials = self.connector.as_ref().map(Connector::credentials);
                return Ok(dirs.set_autolock(cluster.unlock_key, credentials.as_ref())?);
            }
            time::sleep(CATCH_UP.1).await;
        }
        Ok(())
    }

    /// Waits until the swarm's unlock key differs from the one in use on disk. If no manager is running, this never returns.
    pub(super) async fn autolock_changed(&self) {
        if let Some(manager) = self.manager() {
            let mut states = manager.control().watch();
            let differs = states.wait_for(|state| self.autolock_differs(state));
            if differs.await.is_ok() {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    fn autolock_differs(&self, state: &State) -> bool {
        let cluster = state.cluster();
        cluster.is_some_and(|cluster| cluster.unlock_key != self.parts.dirs.unlock_key())
    }
}
