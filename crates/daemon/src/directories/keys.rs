//! The node's certificate and the manager's keys, which autolock encrypts on disk.
//!
//! The unlock key encrypts the Raft key, which encrypts the node's private key. Changing the unlock key therefore replaces a
//! single file, so after a crash, either the old or the new unlock key can decrypt everything.

use std::path::PathBuf;

use shoal_manager::{DataKey, KeyError};
use shoal_transport::{
    identity::{Credentials, CredentialsError},
    lock::Seal,
};
use shoal_types::object::UnlockKey;

use super::{
    error::DirectoryError,
    files::{remove_file, remove_tree},
    open::Directories,
};

/// The context for deriving the key that encrypts the node's private key.
const NODE_KEY_CONTEXT: &[u8] = b"shoal node key";

impl Directories {
    /// Whether the manager's keys are encrypted and the unlock key has not been given yet.
    pub(crate) fn is_locked(&self) -> Result<bool, DirectoryError> {
        match self.load_raft_key() {
            Ok(_) => Ok(false),
            Err(DirectoryError::Key {
                source: KeyError::Locked { .. },
                ..
            }) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Uses `key` to decrypt the manager's keys from now on. Returns `false` if it is wrong.
    pub(crate) fn unlock(&self, key: UnlockKey) -> Result<bool, DirectoryError> {
        self.set_unlock_key(Some(key));
        let is_locked = self.is_locked();
        if !matches!(is_locked, Ok(false)) {
            self.set_unlock_key(None);
        }
        is_locked.map(|is_locked| !is_locked)
    }

    /// Encrypts the manager's keys on disk with `unlock_key`, or decrypts them if it is `None`.
    pub(crate) fn set_autolock(
        &self,
        unlock_key: Option<UnlockKey>,
        credentials: Option<&Credentials>,
    ) -> Result<(), DirectoryError> {
        if unlock_key == self.unlock_key() {
            return Ok(());
        }
        let Some(key) = self.load_raft_key()? else {
            return Ok(());
        };
        let save_credentials = |seal: Option<&Seal>| {
            credentials.map_or(Ok(()), |credentials| {
                self.write_credentials(credentials, seal)
            })
        };
        // The order matters. The node's private key is encrypted before the Raft key, and decrypted after the Raft key.
        if unlock_key.is_some() {
            save_credentials(Some(&key.seal(NODE_KEY_CONTEXT)))?;
        }
        let path = self.raft_key_path();
        let seal = unlock_key.map(|key| Seal::new(key.0));
        let saved = key.save(&path, seal.as_ref());
        // Check which key is now on disk, because the file may have been replaced even if flushing it failed.
        let is_open = DataKey::load(&path).is_ok();
        if is_open == unlock_key.is_none() && DataKey::load_sealed(&path, seal.as_ref()).is_ok() {
            self.set_unlock_key(unlock_key);
        }
        saved.map_err(|source| DirectoryError::Key { path, source })?;
        if unlock_key.is_none() {
            save_credentials(None)?;
        }
        Ok(())
    }

    pub(crate) fn unlock_key(&self) -> Option<UnlockKey> {
        *self.unlock_key.read()
    }

    pub(super) fn set_unlock_key(&self, key: Option<UnlockKey>) {
        *self.unlock_key.write() = key;
    }

    fn raft_key_path(&self) -> PathBuf {
        self.data.join("swarm/raft.key")
    }

    pub(super) fn certificates(&self) -> PathBuf {
        self.data.join("swarm/certificates")
    }

    /// Loads the Raft key, if it exists.
    fn load_raft_key(&self) -> Result<Option<DataKey>, DirectoryError> {
        let path = self.raft_key_path();
        let seal = self.unlock_key().map(|key| Seal::new(key.0));
        let key = DataKey::load_sealed(&path, seal.as_ref());
        key.map_err(|source| DirectoryError::Key { path, source })
    }

    /// Returns the key that encrypts the Raft state. A new key is created only if there is no state yet.
    pub(crate) fn raft_key(&self, has_state: bool) -> Result<DataKey, DirectoryError> {
        self.directory("swarm")?;
        if let Some(key) = self.load_raft_key()? {
            return Ok(key);
        }
        let path = self.raft_key_path();
        let key = if has_state {
            DataKey::load_known(&path)
        } else {
            DataKey::load_or_create(&path)
        };
        key.map_err(|source| DirectoryError::Key { path, source })
    }

    /// Loads the node's certificate and private key. They exist whenever the membership record exists, because they are saved
    /// first.
    pub(crate) fn credentials(&self) -> Result<Credentials, DirectoryError> {
        let path = self.certificates();
        let loaded = match Credentials::load(&path) {
            Err(CredentialsError::Locked { .. }) => match self.load_raft_key()? {
                Some(key) => Credentials::load_sealed(&path, &key.seal(NODE_KEY_CONTEXT)),
                None => Credentials::load(&path),
            },
            loaded => loaded,
        };
        match loaded {
            Ok(Some(credentials)) => Ok(credentials),
            Ok(None) => Err(DirectoryError::Missing { path }),
            Err(source) => Err(DirectoryError::Credentials { path, source }),
        }
    }

    /// Saves the credentials durably. They are encrypted if the manager's keys are encrypted.
    pub(crate) fn save_credentials(&self, credentials: &Credentials) -> Result<(), DirectoryError> {
        let key = self
            .unlock_key()
            .map(|_| self.load_raft_key())
            .transpose()?;
        let seal = key.flatten().map(|key| key.seal(NODE_KEY_CONTEXT));
        self.write_credentials(credentials, seal.as_ref())
    }

    fn write_credentials(
        &self,
        credentials: &Credentials,
        seal: Option<&Seal>,
    ) -> Result<(), DirectoryError> {
        self.directory("swarm")?;
        let path = self.certificates();
        let saved = match seal {
            Some(seal) => credentials.save_sealed(&path, seal),
            None => credentials.save(&path),
        };
        saved.map_err(DirectoryError::io("write the node's certificate to", &path))
    }

    /// Deletes the Raft state and its key. The node's private key is decrypted first, so that a worker can read it.
    pub(crate) fn erase_raft(&self) -> Result<(), DirectoryError> {
        let is_locked = Credentials::load(&self.certificates());
        if matches!(is_locked, Err(CredentialsError::Locked { .. })) {
            let credentials = self.credentials()?;
            self.write_credentials(&credentials, None)?;
        }
        remove_tree(&self.data.join("swarm/raft"))?;
        remove_file(&self.raft_key_path())?;
        self.set_unlock_key(None);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use shoal_manager::Founding;
    use shoal_transport::identity::NodeKey;
    use shoal_types::NodeId;

    use super::*;

    fn credentials() -> Credentials {
        let key = NodeKey::generate();
        let node = NodeId::from_random([2; 17]);
        let founding = Founding::new(node, &key.signing_request()).unwrap();
        let root = founding.trust.root_certificate.clone();
        Credentials::new(key, founding.certificate.clone(), root).unwrap()
    }

    #[test]
    fn a_locked_manager_is_opened_by_the_newest_key_alone() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Directories::open(&dir.path().join("d"), &dir.path().join("e")).unwrap();
        let dirs = open();
        let credentials = credentials();
        dirs.save_credentials(&credentials).unwrap();
        let state = dirs.raft_key(false).unwrap();
        let (old, new) = (UnlockKey([1; 32]), UnlockKey([2; 32]));
        for key in [old, new] {
            dirs.set_autolock(Some(key), Some(&credentials)).unwrap();
        }
        assert_eq!(dirs.raft_key(true).unwrap(), state);
        // A renewal saves the credentials again.
        dirs.save_credentials(&credentials).unwrap();
        dirs.credentials().unwrap();
        drop(dirs);

        let dirs = open();
        assert!(dirs.is_locked().unwrap());
        dirs.raft_key(true).expect_err("it is locked");
        dirs.credentials().expect_err("it is locked");
        assert!(!dirs.unlock(old).unwrap());
        assert!(dirs.is_locked().unwrap());
        assert!(dirs.unlock(new).unwrap());
        assert_eq!(dirs.raft_key(true).unwrap(), state);
        dirs.credentials().unwrap();
        dirs.set_autolock(None, Some(&credentials)).unwrap();
        drop(dirs);

        let dirs = open();
        assert!(!dirs.is_locked().unwrap());
        dirs.credentials().unwrap();
        // A worker is not locked, and has no key to read its certificate with.
        dirs.set_autolock(Some(new), Some(&credentials)).unwrap();
        dirs.erase_raft().unwrap();
        drop(dirs);
        open().credentials().unwrap();
    }
}
