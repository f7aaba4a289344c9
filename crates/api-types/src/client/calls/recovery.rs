//! The endpoint that recovers a lost swarm. Docker lacks it.

use crate::{
    client::call::{Call, Client},
    wire,
};

impl Client {
    /// Fills an empty swarm from a backup, and starts the restores of its volumes.
    pub fn recover(
        &self,
        request: &wire::RecoveryRequest,
        dry_run: bool,
    ) -> Call<wire::RecoveryPlan> {
        self.post(&["swarm", "recover"])
            .flag("dryRun", dry_run)
            .json(request)
            .decode()
    }
}
