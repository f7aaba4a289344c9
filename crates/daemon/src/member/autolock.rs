//! Whether a manager's keys are locked on its disk, as the swarm wants it.

use std::time::Duration;

use shoal_manager::State;
use tokio::time;

use super::{Member, error::MemberError, links::Links};

/// How often a state that lags behind the log is looked at again, and after which pause.
const CATCHING_UP: (u32, Duration) = (50, Duration::from_millis(20));

impl Member {
    /// Keeps the keys as the swarm's settings say, while this node is a manager.
    pub(crate) async fn keep_lock(&self) -> Result<(), MemberError> {
        let Some(manager) = self.manager() else {
            return Ok(());
        };
        let control = manager.control();
        for _ in 0..CATCHING_UP.0 {
            let state = control.local_state();
            if !self.is_lock_other(&state) {
                return Ok(());
            }
            // An older state may name an older key, or none.
            if control.is_caught_up()
                && let Some(cluster) = control.local_state().cluster()
            {
                let credentials = self.links.as_ref().map(Links::credentials);
                let home = &self.parts.home;
                return Ok(home.lock_with(cluster.unlock_key, credentials.as_ref())?);
            }
            time::sleep(CATCHING_UP.1).await;
        }
        Ok(())
    }

    /// Waits until the swarm's settings say otherwise than the disk.
    pub(super) async fn lock_differs(&self) {
        let Some(manager) = self.manager() else {
            return std::future::pending().await;
        };
        let mut states = manager.control().watch();
        let differs = states.wait_for(|state| self.is_lock_other(state));
        if differs.await.is_err() {
            // The manager half ends.
            std::future::pending::<()>().await;
        }
    }

    fn is_lock_other(&self, state: &State) -> bool {
        let cluster = state.cluster();
        cluster.is_some_and(|cluster| cluster.unlock_key != self.parts.home.unlock_key())
    }
}
