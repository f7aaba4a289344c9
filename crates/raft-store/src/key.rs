//! The data key that encrypts a member's files, and its storage.
//!
//! The data key never encrypts data directly. Each file has its own key, which is derived from or wrapped by the data key
//! with a random salt (see `seal`). One data key can therefore protect any number of files, and a disk is unreadable
//! without it.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use aws_lc_rs::hkdf;
use shoal_fs::Durability;
use shoal_transport::lock::Seal;
use zeroize::Zeroize;

use crate::disk::{DiskError, RECOVERY_HINT, sync_dir};

pub(crate) const KEY_BYTES: usize = 32;
pub(crate) const KEY_ID_BYTES: usize = 16;
/// An upper bound for the size of an encrypted key file.
const LONGEST_FILE: usize = 256;

/// The random 256-bit key that protects one member's files. It is wiped from memory when dropped, and never formatted.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("DataKey(..)")]
pub struct DataKey([u8; KEY_BYTES]);

/// A failure to load or save a key.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error(transparent)]
    Io(#[from] DiskError),
    #[error(
        "{} has {found} bytes, but a key has {KEY_BYTES}; restore it from a backup, because the cluster state cannot be read without it",
        path.display()
    )]
    Length { path: PathBuf, found: usize },
    #[error(
        "{} is missing, and without it the cluster state of this manager cannot be read; {}",
        path.display(), RECOVERY_HINT
    )]
    Missing { path: PathBuf },
    #[error("{} is locked; reading it requires the swarm's unlock key", path.display())]
    Locked { path: PathBuf },
    #[error("{} can be read by others (mode {mode:04o}); chmod it to 0600", path.display())]
    Open { path: PathBuf, mode: u32 },
}

impl DataKey {
    pub fn generate() -> Self {
        Self(random())
    }

    pub fn from_bytes(bytes: [u8; KEY_BYTES]) -> Self {
        Self(bytes)
    }

    /// Loads the key from `path`, or atomically creates it with mode 0600. Concurrent callers all get the same key. Blocks
    /// on the disk.
    pub fn load_or_create(path: &Path) -> Result<Self, KeyError> {
        if let Some(found) = Self::load(path)? {
            return Ok(found);
        }
        let io = |action| DiskError::io(action, path);
        let key = Self::generate();
        let temporary = beside(path);
        let written = write_new(&temporary, &key.0);
        // Unlike a rename, a link cannot replace a key that was created concurrently.
        let linked = written.and_then(|()| fs::hard_link(&temporary, path));
        let removed = fs::remove_file(&temporary);
        match linked {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                let found = Self::load(path)?;
                return found.ok_or_else(|| io("read")(io::ErrorKind::NotFound.into()).into());
            }
            Err(error) => return Err(io("write")(error).into()),
        }
        removed.map_err(io("remove the temporary copy of"))?;
        sync_dir(parent(path)).map_err(io("write"))?;
        Ok(key)
    }

    /// Atomically replaces the file at `path` with this key, encrypted with `seal` if given. Blocks on the disk.
    pub fn save(&self, path: &Path, seal: Option<&Seal>) -> Result<(), KeyError> {
        let sealed = seal.map(|seal| seal.close(&self.0));
        let content = sealed.as_ref().map_or(&self.0[..], |sealed| &sealed[..]);
        shoal_fs::replace_via(path, &beside(path), 0o600, content, Durability::Intact)
            .and_then(|()| sweep(path))
            .and_then(|()| sync_dir(parent(path)))
            .map_err(|error| DiskError::io("write", path)(error).into())
    }

    /// Loads the key from `path`. The file must exist, because existing data depends on this key. Blocks on the disk.
    pub fn load_known(path: &Path) -> Result<Self, KeyError> {
        Self::load(path)?.ok_or_else(|| KeyError::Missing {
            path: path.to_owned(),
        })
    }

    /// Loads the key from `path`, if the file exists.
    pub fn load(path: &Path) -> Result<Option<Self>, KeyError> {
        Self::load_sealed(path, None)
    }

    /// Like [`load`](Self::load), for a file that [`save`](Self::save) may have encrypted.
    pub fn load_sealed(path: &Path, seal: Option<&Seal>) -> Result<Option<Self>, KeyError> {
        let io = |source| KeyError::from(DiskError::io("read", path)(source));
        let mut file = match File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io(error)),
        };
        let mode = file.metadata().map_err(io)?.mode() & 0o7777;
        if mode & 0o077 != 0 {
            return Err(KeyError::Open {
                path: path.to_owned(),
                mode,
            });
        }
        let mut bytes = Vec::with_capacity(LONGEST_FILE);
        let longest = LONGEST_FILE as u64;
        (&mut file)
            .take(longest)
            .read_to_end(&mut bytes)
            .map_err(io)?;
        if Seal::is_on(&bytes) {
            let opened = seal.and_then(|seal| seal.open(&bytes));
            bytes = opened.ok_or_else(|| KeyError::Locked {
                path: path.to_owned(),
            })?;
        }
        let key = bytes.as_slice().try_into().map(Self);
        let found = bytes.len();
        bytes.zeroize();
        key.map(Some).map_err(|_| KeyError::Length {
            path: path.to_owned(),
            found,
        })
    }

    /// Returns a cipher for the member's other secrets, which makes them unreadable without this key.
    pub fn seal(&self, purpose: &[u8]) -> Seal {
        Seal::new(self.derive(&[], purpose))
    }

    /// Returns an ID that identifies this key without revealing it.
    pub(crate) fn id(&self) -> [u8; KEY_ID_BYTES] {
        let derived = self.derive(&[], b"shoal data key id");
        *derived
            .first_chunk()
            .expect("an id is shorter than what is derived")
    }

    /// Derives a key that reveals nothing about this key, or about keys with another salt or purpose.
    pub(crate) fn derive(&self, salt: &[u8], purpose: &[u8]) -> [u8; KEY_BYTES] {
        let mut derived = [0; KEY_BYTES];
        hkdf::Salt::new(hkdf::HKDF_SHA256, salt)
            .extract(&self.0)
            .expand(&[purpose], hkdf::HKDF_SHA256)
            .and_then(|key| key.fill(&mut derived))
            .expect("HKDF gives as much as the hash is long");
        derived
    }
}

impl Drop for DataKey {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).expect("aws-lc ends the process rather than fail here");
    bytes
}

/// Returns a unique temporary path in the same directory.
fn beside(path: &Path) -> PathBuf {
    let suffix: [u8; 8] = random();
    path.with_extension(format!("{:016x}.tmp", u64::from_ne_bytes(suffix)))
}

/// Removes temporary files left by killed processes, because they may contain the unencrypted key.
fn sweep(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(parent(path))? {
        let other = entry?.path();
        let is_left = other.extension().is_some_and(|end| end == "tmp");
        if is_left && other.file_stem().map(Path::new).and_then(Path::file_stem) == path.file_stem()
        {
            fs::remove_file(other)?;
        }
    }
    Ok(())
}

fn parent(path: &Path) -> &Path {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    dir.unwrap_or_else(|| Path::new("."))
}

fn write_new(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn threads_that_create_a_key_file_concurrently_get_the_same_key() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("data.key");
        assert_eq!(DataKey::load(&path).expect("it can be looked for"), None);
        let error = DataKey::load_known(&path).expect_err("there is none");
        assert!(matches!(error, KeyError::Missing { .. }), "{error}");
        let keys: Vec<DataKey> = std::thread::scope(|scope| {
            let makers: Vec<_> = (0..8)
                .map(|_| scope.spawn(|| DataKey::load_or_create(&path)))
                .collect();
            let made = makers.into_iter().map(std::thread::ScopedJoinHandle::join);
            made.map(|key| key.expect("it ends").expect("it has a key"))
                .collect()
        });
        assert!(keys.windows(2).all(|two| two[0] == two[1]));
        let mode = fs::metadata(&path).expect("it is there").mode();
        assert_eq!(mode & 0o777, 0o600);
        let left = fs::read_dir(dir.path()).expect("it is there").count();
        assert_eq!(left, 1, "no unfinished file is left");
        assert_ne!(DataKey::generate(), DataKey::generate());
    }

    #[test]
    fn loading_a_key_file_fails_if_it_is_insecure_or_truncated() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("data.key");
        fs::write(&path, [7; 31]).expect("write the file");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).expect("set the permissions");
        let error = DataKey::load_or_create(&path).expect_err("the file is exposed");
        assert!(
            matches!(error, KeyError::Open { mode: 0o640, .. }),
            "{error}"
        );
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("set the permissions");
        let error = DataKey::load_or_create(&path).expect_err("the key is too short");
        assert!(
            matches!(error, KeyError::Length { found: 31, .. }),
            "{error}"
        );
        assert_eq!(fs::read(&path).expect("it is there"), [7; 31]);
    }

    #[test]
    fn an_encrypted_key_file_requires_the_correct_encryption_key() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("data.key");
        let key = DataKey::load_or_create(&path).expect("it is made");
        let (seal, other) = (Seal::new([1; 32]), Seal::new([2; 32]));
        fs::write(dir.path().join("data.0f.tmp"), key.0).expect("write the file");
        key.save(&path, Some(&seal)).expect("it can be sealed");
        let mode = fs::metadata(&path).expect("it is there").mode();
        assert_eq!(mode & 0o777, 0o600);
        for wrong in [None, Some(&other)] {
            let error = DataKey::load_sealed(&path, wrong).expect_err("it is sealed");
            assert!(matches!(error, KeyError::Locked { .. }), "{error}");
        }
        DataKey::load_or_create(&path).expect_err("the key is not replaced");
        let found = DataKey::load_sealed(&path, Some(&seal));
        assert_eq!(found.expect("it is readable").as_ref(), Some(&key));
        key.save(&path, None).expect("it can be opened");
        let found = DataKey::load_sealed(&path, Some(&seal));
        assert_eq!(found.expect("it is readable"), Some(key));
        let left = fs::read_dir(dir.path()).expect("it is there").count();
        assert_eq!(left, 1, "no unfinished file is left");
    }

    #[test]
    fn key_derivation_matches_an_independent_hkdf_implementation() {
        let key = DataKey::from_bytes([0x5a; 32]);
        assert_eq!(format!("{key:?}"), "DataKey(..)");
        // These values come from an independent implementation of RFC 5869.
        assert_eq!(hex(&key.id()), "3f6f31cf09189fb34d8588e64fb63176");
        assert_eq!(
            hex(&key.derive(&[1; 32], b"purpose")),
            "19de8052939b290af8197d4afe0b5867df49d1ca69f90cd8124b657e076aa786"
        );
        assert_ne!(key.derive(&[1], b"a"), key.derive(&[2], b"a"));
        assert_ne!(key.derive(&[1], b"a"), key.derive(&[1], b"b"));
    }

    fn hex(bytes: &[u8]) -> String {
        use std::fmt::Write;
        let mut text = String::new();
        for byte in bytes {
            write!(text, "{byte:02x}").expect("write to a string");
        }
        text
    }
}
