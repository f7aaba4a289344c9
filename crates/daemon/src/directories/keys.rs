//! The keys of a manager, which are locked while its swarm is.
//!
//! The swarm's unlock key closes the key of the replicated state, and that one the key of the node's certificate. So one file
//! decides, and changes at once: after a crash in the middle either the old unlock key opens everything or the new one.

use std::{fs, io, path::PathBuf};

use shoal_manager::{DataKey, KeyError};
use shoal_transport::{
    identity::{Credentials, CredentialsError},
    lock::Seal,
};
use shoal_types::object::UnlockKey;

use super::{Home, HomeError, RAFT_KEY};

/// What the key of the certificate is closed with is derived for this.
const OF_CERTIFICATE: &[u8] = b"shoal node key";

impl Home {
    /// Whether the manager's keys are locked, and the unlock key was not given yet.
    pub(crate) fn is_locked(&self) -> Result<bool, HomeError> {
        match self.known_raft_key() {
            Ok(_) => Ok(false),
            Err(HomeError::Key {
                source: KeyError::Locked { .. },
                ..
            }) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Reads the manager's keys with `key` from now on; `false` if it is not theirs.
    pub(crate) fn unlock(&self, key: UnlockKey) -> Result<bool, HomeError> {
        self.set_unlock_key(Some(key));
        let is_locked = self.is_locked();
        if !matches!(is_locked, Ok(false)) {
            self.set_unlock_key(None);
        }
        is_locked.map(|is_locked| !is_locked)
    }

    /// Has the manager's keys on the disk under `wanted`, or under nothing. Does nothing if they are.
    pub(crate) fn lock_with(
        &self,
        wanted: Option<UnlockKey>,
        credentials: Option<&Credentials>,
    ) -> Result<(), HomeError> {
        if wanted == self.unlock_key() {
            return Ok(());
        }
        let Some(key) = self.known_raft_key()? else {
            return Ok(());
        };
        let save_credentials = |seal: Option<&Seal>| {
            credentials.map_or(Ok(()), |credentials| {
                self.write_credentials(credentials, seal)
            })
        };
        // What is closed with a key is written before that key is closed itself, and after it is open.
        if wanted.is_some() {
            save_credentials(Some(&key.seal(OF_CERTIFICATE)))?;
        }
        let path = self.raft_key_path();
        let seal = wanted.map(|key| Seal::new(key.0));
        let saved = key.save(&path, seal.as_ref());
        // What failed may be no more than the flush after it.
        let is_open = DataKey::load(&path).is_ok();
        if is_open == wanted.is_none() && DataKey::load_sealed(&path, seal.as_ref()).is_ok() {
            self.set_unlock_key(wanted);
        }
        saved.map_err(|source| HomeError::Key { path, source })?;
        if wanted.is_none() {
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
        self.data.join("swarm").join(RAFT_KEY)
    }

    /// The key of the replicated state, if there is one.
    fn known_raft_key(&self) -> Result<Option<DataKey>, HomeError> {
        let path = self.raft_key_path();
        let seal = self.unlock_key().map(|key| Seal::new(key.0));
        let key = DataKey::load_sealed(&path, seal.as_ref());
        key.map_err(|source| HomeError::Key { path, source })
    }

    /// What the replicated state on this node is sealed under. It is made unless there is a state already.
    pub(crate) fn raft_key(&self, has_state: bool) -> Result<DataKey, HomeError> {
        self.directory("swarm")?;
        if let Some(key) = self.known_raft_key()? {
            return Ok(key);
        }
        let path = self.raft_key_path();
        let key = if has_state {
            DataKey::load_known(&path)
        } else {
            DataKey::load_or_create(&path)
        };
        key.map_err(|source| HomeError::Key { path, source })
    }

    /// The certificate and key of a node in a swarm, which are saved before its membership.
    pub(crate) fn credentials(&self) -> Result<Credentials, HomeError> {
        let path = self.certificates();
        let loaded = match Credentials::load(&path) {
            Err(CredentialsError::Locked { .. }) => {
                let key = self.known_raft_key()?;
                let seal = key.map(|key| key.seal(OF_CERTIFICATE));
                seal.map_or_else(
                    || Credentials::load(&path),
                    |seal| Credentials::load_sealed(&path, &seal),
                )
            }
            loaded => loaded,
        };
        match loaded {
            Ok(Some(credentials)) => Ok(credentials),
            Ok(None) => Err(HomeError::Missing { path }),
            Err(source) => Err(HomeError::Credentials { path, source }),
        }
    }

    /// On the disk when this returns, and locked if the manager's keys are.
    pub(crate) fn save_credentials(&self, credentials: &Credentials) -> Result<(), HomeError> {
        let key = self
            .unlock_key()
            .map(|_| self.known_raft_key())
            .transpose()?;
        let seal = key.flatten().map(|key| key.seal(OF_CERTIFICATE));
        self.write_credentials(credentials, seal.as_ref())
    }

    fn write_credentials(
        &self,
        credentials: &Credentials,
        seal: Option<&Seal>,
    ) -> Result<(), HomeError> {
        self.directory("swarm")?;
        let path = self.certificates();
        let saved = match seal {
            Some(seal) => credentials.save_sealed(&path, seal),
            None => credentials.save(&path),
        };
        saved.map_err(|source| HomeError::Io {
            action: "write the node's certificate to",
            path,
            source,
        })
    }

    /// Forgets the manager half: the replicated state on this node goes, and the key to it. What a worker needs can be read
    /// without that key.
    pub(crate) fn forget_raft(&self) -> Result<(), HomeError> {
        let is_locked = Credentials::load(&self.certificates());
        if matches!(is_locked, Err(CredentialsError::Locked { .. })) {
            let credentials = self.credentials()?;
            self.write_credentials(&credentials, None)?;
        }
        super::remove_tree(&self.data.join("swarm").join("raft"))?;
        let path = self.raft_key_path();
        match fs::remove_file(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => Err(HomeError::Io {
                action: "remove",
                path,
                source,
            }),
            _ => {
                self.set_unlock_key(None);
                Ok(())
            }
        }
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
        let open = || Home::open(&dir.path().join("d"), &dir.path().join("e")).unwrap();
        let home = open();
        let credentials = credentials();
        home.save_credentials(&credentials).unwrap();
        let state = home.raft_key(false).unwrap();
        let (old, new) = (UnlockKey([1; 32]), UnlockKey([2; 32]));
        for key in [old, new] {
            home.lock_with(Some(key), Some(&credentials)).unwrap();
        }
        assert_eq!(home.raft_key(true).unwrap(), state);
        // As a renewed certificate is.
        home.save_credentials(&credentials).unwrap();
        home.credentials().unwrap();
        drop(home);

        let home = open();
        assert!(home.is_locked().unwrap());
        home.raft_key(true).expect_err("it is locked");
        home.credentials().expect_err("it is locked");
        assert!(!home.unlock(old).unwrap());
        assert!(home.is_locked().unwrap());
        assert!(home.unlock(new).unwrap());
        assert_eq!(home.raft_key(true).unwrap(), state);
        home.credentials().unwrap();
        home.lock_with(None, Some(&credentials)).unwrap();
        drop(home);

        let home = open();
        assert!(!home.is_locked().unwrap());
        home.credentials().unwrap();
        // A worker is not locked, and has no key to read its certificate with.
        home.lock_with(Some(new), Some(&credentials)).unwrap();
        home.forget_raft().unwrap();
        drop(home);
        open().credentials().unwrap();
    }
}
