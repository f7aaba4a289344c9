//! The paths and passwords of the repositories.
//!
//! Shoal opens a repository only with the password of its path. The recovery key also opens a
//! worker's repository, so with it, a copy of that repository could pass for the cluster's.

use aws_lc_rs::hmac;
use shoal_raft_store::State;
use shoal_types::{
    object::{BackupSettings, CLUSTER_BACKUP, PROJECT_BACKUP, Sensitive},
    wire::backup::{Action, Repository, Target},
};

/// Returns a volume's repository, with the password that its home may have.
pub(crate) fn volume_repository(state: &State, volume: &str) -> Option<Repository> {
    let settings = &state.backup_config()?.body;
    Some(repository_at(
        &settings.target,
        &settings.key,
        format!("volumes/{volume}"),
    ))
}

/// Returns the repository of a record. A worker may get only that of a volume.
pub(super) fn named(settings: &BackupSettings, name: &str) -> Repository {
    if let Some(stack) = name.strip_prefix(PROJECT_BACKUP) {
        return super::points::project_repository(&settings.target, &settings.key, stack);
    }

    let path = match name {
        CLUSTER_BACKUP => "cluster".to_owned(),
        volume => format!("volumes/{volume}"),
    };
    repository_at(&settings.target, &settings.key, path)
}

/// Returns whether the record `name` is that of a volume. The leader writes all other repositories.
pub(super) fn is_volume(name: &str) -> bool {
    name != CLUSTER_BACKUP && !name.starts_with(PROJECT_BACKUP)
}

/// Returns the empty repository on which nodes test the target.
pub(super) fn probe(settings: &BackupSettings) -> Repository {
    repository_at(&settings.target, &settings.key, "probe".to_owned())
}

/// Returns the action that creates `repository`. It has the recovery key, so it is for managers.
pub(super) fn creation(settings: &BackupSettings, repository: Repository) -> Action {
    Action::Init {
        repository,
        second_password: Some(settings.key.clone()),
    }
}

/// The derivation must never change, because a recovered cluster derives the passwords again.
pub(crate) fn repository_at(target: &Target, recovery_key: &Sensitive, path: String) -> Repository {
    let key = hmac::Key::new(hmac::HMAC_SHA256, recovery_key.0.as_bytes());
    Repository {
        target: target.clone(),
        password: Sensitive(hex::encode(hmac::sign(&key, path.as_bytes()))),
        path,
    }
}
