//! The endpoints of snapshots and restores. Docker lacks them.

use crate::{
    client::call::{Call, Client},
    wire,
};

impl Client {
    pub fn volume_snapshots(&self, volume: &str) -> Call<wire::SnapshotList> {
        self.get(&["swarm", "volumes", volume, "snapshots"])
            .decode()
    }

    /// Returns one snapshot for the volume, and one for each other image that its tasks use.
    pub fn create_volume_snapshot(
        &self,
        volume: &str,
        request: &wire::SnapshotCreate,
    ) -> Call<Vec<wire::VolumeSnapshot>> {
        self.post(&["swarm", "volumes", volume, "snapshots"])
            .json(request)
            .decode()
    }

    pub fn remove_volume_snapshot(&self, volume: &str, snapshot: &str) -> Call<()> {
        self.delete(&["swarm", "volumes", volume, "snapshots", snapshot])
    }

    /// Starts a restore. [`Self::restore_status`] shows its progress.
    pub fn restore_volume(
        &self,
        volume: &str,
        request: &wire::RestoreRequest,
        dry_run: bool,
    ) -> Call<wire::RestorePlan> {
        self.post(&["swarm", "volumes", volume, "restore"])
            .flag("dryRun", dry_run)
            .json(request)
            .decode()
    }

    pub fn restore_status(&self, volume: &str) -> Call<wire::RestoreStatus> {
        self.get(&["swarm", "volumes", volume, "restore"]).decode()
    }

    pub fn cancel_restore(&self, volume: &str) -> Call<()> {
        self.delete(&["swarm", "volumes", volume, "restore"])
    }
}
