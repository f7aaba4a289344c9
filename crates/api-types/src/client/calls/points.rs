//! The endpoints of restore points. Docker lacks them.

use crate::{
    client::call::{Call, Client},
    wire,
};

impl Client {
    pub fn restore_points(&self, stack: &str) -> Call<wire::RestorePointList> {
        self.get(&["swarm", "stacks", stack, "points"]).decode()
    }

    /// Takes the point that precedes a deployment. With `all`, it covers unprotected volumes too.
    pub fn create_restore_point(&self, stack: &str, all: bool) -> Call<wire::RestorePointCreated> {
        self.post(&["swarm", "stacks", stack, "points"])
            .flag("all", all)
            .decode()
    }

    pub fn restore_project(
        &self,
        stack: &str,
        request: &wire::ProjectRestoreRequest,
        dry_run: bool,
    ) -> Call<wire::ProjectRestorePlan> {
        self.post(&["swarm", "stacks", stack, "restore"])
            .flag("dryRun", dry_run)
            .json(request)
            .decode()
    }

    pub fn copy_data(
        &self,
        stack: &str,
        request: &wire::DataCopyRequest,
        dry_run: bool,
    ) -> Call<wire::ProjectRestorePlan> {
        self.post(&["swarm", "stacks", stack, "data"])
            .flag("dryRun", dry_run)
            .json(request)
            .decode()
    }

    pub fn project_restore_status(&self, stack: &str) -> Call<wire::ProjectRestoreStatus> {
        self.get(&["swarm", "stacks", stack, "restore"]).decode()
    }

    pub fn cancel_project_restore(&self, stack: &str) -> Call<()> {
        self.delete(&["swarm", "stacks", stack, "restore"])
    }
}
