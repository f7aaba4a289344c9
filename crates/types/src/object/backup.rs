//! The cluster's backup settings, the record of each repository, and the recovery file.

use serde::{Deserialize, Serialize};

use super::certificate::Sensitive;
use crate::{
    NodeId, Timestamp,
    spec::Retention,
    wire::backup::{Backup, Target},
};

/// The name that selects the backups of the cluster itself. No volume can have it.
pub const CLUSTER_BACKUP: &str = "_cluster";
/// With the name of a project after it, this selects that project's restore points.
pub const PROJECT_BACKUP: &str = "_project.";

/// The body of a [`BackupConfig`](super::BackupConfig).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSettings {
    pub target: Target,
    /// The recovery key, which opens every repository. Workers never receive it.
    pub key: Sensitive,
    /// The retention of the cluster and of unprotected volumes. `all` applies to every volume.
    pub keep: Retention,
    /// If this is `false`, no backups are taken, but existing ones can be restored.
    pub is_enabled: bool,
}

/// The body of a [`BackupRecord`](super::BackupRecord). Its times are by the leader's clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupState {
    /// The repository was created. If it is missing afterwards, that is an error.
    pub is_created: bool,
    /// A user has requested a run that has not started yet.
    pub is_requested: bool,
    pub run: Option<BackupRun>,
    /// The number of runs that have ended.
    pub ended_runs: u64,
    pub last: Option<LastBackup>,
    /// Set if the last run failed.
    pub failure: Option<BackupFailure>,
    /// The newest backup that was restored as a test.
    pub verified: Option<Backup>,
    /// A backup was added since old backups were last removed.
    pub needs_retention: bool,
    pub pruned_at: Option<Timestamp>,
    pub checked_at: Option<Timestamp>,
    /// The part of the data that the last check has read, or 0.
    pub checked_part: u8,
    /// The error that showed the repository to be damaged. Only a check of all data clears it.
    pub damage: Option<String>,
    /// Set if the last check could not be completed.
    pub check_failure: Option<BackupFailure>,
    /// Set if the last attempt to remove old backups or their data failed.
    pub retention_failure: Option<BackupFailure>,
}

/// A backup in progress. Volumes that are saved at the same instant have the same ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRun {
    pub id: String,
    pub node: NodeId,
    /// The volume's epoch, the project's generation, or the fingerprint of the cluster's content.
    pub revision: u64,
    pub started_at: Timestamp,
}

/// The result of the last successful run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    pub id: String,
    pub bytes: u64,
    /// The value of [`BackupRun::revision`].
    pub revision: u64,
    pub started_at: Timestamp,
}

/// A sudden loss of size between two backups of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shrinkage {
    /// The last backup before the loss.
    pub before: LastBackup,
    /// The start of the first run after it.
    pub at: Timestamp,
}

/// The last of one or more consecutive failures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailure {
    pub at: Timestamp,
    pub attempts: u32,
    pub message: String,
}

/// Everything that is needed to read a cluster's backups. The user keeps it, as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryFile {
    pub version: u32,
    pub target: Target,
    /// 64 hexadecimal digits. restic accepts them as the password of every repository.
    pub key: Sensitive,
}

impl RecoveryFile {
    pub const VERSION: u32 = 1;

    /// Parses and validates a file. No error quotes its content.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let file: Self = serde_json::from_slice(bytes).map_err(|error| {
            // Unlike errors about a value, syntax errors never quote the input.
            if !error.is_data() && bytes.trim_ascii_start().starts_with(b"{") {
                return format!("the recovery file is not valid JSON: {error}");
            }
            format!(
                "not a recovery file (line {}): use the file that \"shoal backup init\" wrote",
                error.line()
            )
        })?;
        file.validate()?;
        Ok(file)
    }

    pub fn validate(&self) -> Result<(), String> {
        if self.version != Self::VERSION {
            let version = self.version;
            return Err(format!(
                "the recovery file has the unknown version {version}: upgrade Shoal"
            ));
        }

        let key = &self.key.0;
        if key.len() != 64 || !key.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err("invalid recovery key: expected 64 hexadecimal digits".to_owned());
        }
        self.target.validate()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_recovery_files_are_rejected_without_quoting_them() {
        let key = "5ec2e7ab".repeat(8);
        let valid = format!(r#"{{"version":1,"target":{{"address":"/mnt/a"}},"key":"{key}"}}"#);
        assert_eq!(RecoveryFile::parse(valid.as_bytes()).unwrap().key.0, key);

        for (text, message) in [
            (format!("{key:?}"), "not a recovery file"),
            (valid.replace("\"}", ""), "not valid JSON"),
            (valid.replace("\"}", "\",}"), "trailing comma at line 1"),
            (valid.replace(":1", ":2"), "unknown version 2"),
            (valid.replace("ab\"", "\""), "invalid recovery key"),
            (valid.replace("/mnt", "mnt"), "invalid backup target"),
        ] {
            let error = RecoveryFile::parse(text.as_bytes()).unwrap_err();
            assert!(error.contains(message), "{error}");
            assert!(!error.contains("5ec2e7"), "{error}");
        }
    }
}
