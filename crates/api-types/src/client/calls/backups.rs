//! The endpoints of backups. Docker lacks them.

use std::collections::BTreeMap;

use crate::{
    client::{
        call::{Call, Client},
        stream::JsonStream,
    },
    wire,
};

impl Client {
    pub fn backup_overview(&self) -> Call<wire::BackupOverview> {
        self.get(&["swarm", "backups"]).decode()
    }

    /// Tests a target without turning backups on.
    pub fn prepare_backups(&self, setup: &wire::BackupSetup) -> Call<wire::BackupPreview> {
        self.post(&["swarm", "backups", "prepare"])
            .json(setup)
            .decode()
    }

    pub fn enable_backups(&self, setup: &wire::BackupSetup) -> Call<wire::BackupsEnabled> {
        self.post(&["swarm", "backups", "enable"])
            .json(setup)
            .decode()
    }

    pub fn set_backup_rules(&self, change: &wire::BackupRuleChange) -> Call<wire::BackupOverview> {
        self.post(&["swarm", "backups", "rules"])
            .json(change)
            .decode()
    }

    pub fn disable_backups(&self) -> Call<()> {
        self.post(&["swarm", "backups", "disable"])
    }

    /// Returns for each name the value that `Runs` has once the requested run has ended.
    pub fn run_backups(&self, request: &wire::BackupRunRequest) -> Call<BTreeMap<String, u64>> {
        self.post(&["swarm", "backups", "run"])
            .json(request)
            .decode()
    }

    pub fn stored_backups(&self, name: &str) -> Call<Vec<wire::StoredBackup>> {
        self.get(&["swarm", "backups", name, "list"]).decode()
    }

    /// Only a stream that ends with an `aux` value reports success.
    pub fn verify_backup(&self, name: &str) -> Call<JsonStream<wire::Progress>> {
        self.post(&["swarm", "backups", name, "verify"]).lines()
    }

    /// Returns the IDs of the removed backups.
    pub fn remove_backups(&self, name: &str, which: &wire::BackupRemoval) -> Call<Vec<String>> {
        self.post(&["swarm", "backups", name, "remove"])
            .json(which)
            .decode()
    }
}
