//! Resets the cluster's time to the leader's clock.

use shoal_raft_store::Change;
use shoal_transport::clock;

use super::{error::ControlError, handle::Control};
use crate::problems::{MAX_TIME_AHEAD, manager_ahead};

impl Control {
    /// Sets the cluster's time back to the leader's clock. It does nothing if they agree.
    pub async fn reset_clock(&self) -> Result<(), ControlError> {
        let (state, hub) = (self.state().await?, &self.hub);
        if let Some(manager) = manager_ahead(&state, &hub.recent_usage()) {
            return Err(ControlError::precondition(format!(
                "the clock of manager {manager} is ahead of the leader's: synchronize the managers' \
                 clocks, wait ten seconds, and try again"
            )));
        }

        let _planning = hub.time.planning.lock().await;
        let (time, wall) = (hub.time.now(hub.clock, &self.store), clock::now());
        if time.since(wall) < MAX_TIME_AHEAD / 2 {
            return Ok(());
        }

        self.propose(Change::ResetClock(wall)).await?;
        hub.time.restart();
        hub.time.resets.send_replace(());
        tracing::info!(
            seconds = time.since(wall).as_secs(),
            "set the cluster's time back"
        );
        Ok(())
    }
}
