//! The paths and passwords of the repositories.

use aws_lc_rs::hmac;
use shoal_raft_store::State;
use shoal_types::{
    object::{BackupSettings, CLUSTER_BACKUP, Sensitive},
    wire::backup::{Action, Repository},
};

/// Returns a volume's repository, with the password that its home may have.
pub(crate) fn volume_repository(state: &State, volume: &str) -> Option<Repository> {
    let settings = &state.backup_config()?.body;
    Some(with_own_password(settings, format!("volumes/{volume}")))
}

/// Returns the repository of a volume or of the cluster. Only a manager may get the latter.
pub(super) fn named(settings: &BackupSettings, name: &str) -> Repository {
    match name {
        CLUSTER_BACKUP => with_recovery_key(settings, "cluster".to_owned()),
        volume => with_own_password(settings, format!("volumes/{volume}")),
    }
}

/// Returns the empty repository on which nodes test the target.
pub(super) fn probe(settings: &BackupSettings) -> Repository {
    with_own_password(settings, "probe".to_owned())
}

/// Returns the action that creates `repository`. It has the recovery key, so it is for managers.
pub(super) fn creation(settings: &BackupSettings, repository: Repository) -> Action {
    Action::Init {
        repository: with_recovery_key(settings, repository.path),
        second_password: Some(repository.password).filter(|password| *password != settings.key),
    }
}

fn with_recovery_key(settings: &BackupSettings, path: String) -> Repository {
    Repository {
        target: settings.target.clone(),
        path,
        password: settings.key.clone(),
    }
}

/// The derivation must never change, because a recovered cluster derives the passwords again.
fn with_own_password(settings: &BackupSettings, path: String) -> Repository {
    let key = hmac::Key::new(hmac::HMAC_SHA256, settings.key.0.as_bytes());
    Repository {
        target: settings.target.clone(),
        password: Sensitive(hex::encode(hmac::sign(&key, path.as_bytes()))),
        path,
    }
}
