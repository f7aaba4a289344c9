//! Encrypts ("seals") records with AES-256-GCM.
//!
//! GCM is broken if a nonce is reused with the same key. This design avoids reuse without keeping any state, so it is safe
//! after a crash, after a torn record is rewritten, and after a directory is restored from a copy:
//! - Every file has its own key, which is random or derived from a random 256-bit salt.
//! - Every record has a random 96-bit nonce, which is stored next to it.
//!
//! A log segment holds at most a few hundred thousand records, and a snapshot about ten million. The chance that two of n
//! records in a file share a nonce is n²/2⁹⁷, or 10⁻¹⁵ for ten million.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroize;

use crate::key::{DataKey, KEY_BYTES, KEY_ID_BYTES, random};

pub(crate) const NONCE_BYTES: usize = NONCE_LEN;
pub(crate) const TAG_BYTES: usize = 16;
pub(crate) const SALT_BYTES: usize = 32;
pub(crate) const WRAPPED_BYTES: usize = KEY_BYTES + TAG_BYTES;

/// Authentication failed: the key, the data or the location is wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a record failed authentication")]
pub(crate) struct BadSeal;

/// Encrypts and decrypts the records of one file.
#[derive(derive_more::Debug)]
#[debug("Sealer(..)")]
pub(crate) struct Sealer(LessSafeKey);

impl Sealer {
    pub(crate) fn new(key: &[u8; KEY_BYTES]) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, key).expect("the key has the length of AES-256");
        Self(LessSafeKey::new(key))
    }

    /// Derives the key of one log segment.
    pub(crate) fn of_segment(key: &DataKey, salt: &[u8; SALT_BYTES]) -> Self {
        Self::derived(key, salt, b"shoal log segment")
    }

    fn derived(key: &DataKey, salt: &[u8; SALT_BYTES], purpose: &[u8]) -> Self {
        let mut derived = key.derive(salt, purpose);
        let sealer = Self::new(&derived);
        derived.zeroize();
        sealer
    }

    /// Encrypts `bytes` in place. Never call this twice with the same nonce.
    pub(crate) fn seal(
        &self,
        nonce: [u8; NONCE_BYTES],
        place: &[u8],
        bytes: &mut [u8],
    ) -> [u8; TAG_BYTES] {
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self
            .0
            .seal_in_place_separate_tag(nonce, Aad::from(place), bytes)
            .expect("a record is far smaller than the 64 GiB that GCM allows");
        tag.as_ref().try_into().expect("a tag of GCM has 16 bytes")
    }

    /// Authenticates and decrypts the bytes in place.
    pub(crate) fn open<'a>(
        &self,
        nonce: [u8; NONCE_BYTES],
        place: &[u8],
        sealed: &'a mut [u8],
    ) -> Result<&'a [u8], BadSeal> {
        let nonce = Nonce::assume_unique_for_key(nonce);
        let opened = self.0.open_in_place(nonce, Aad::from(place), sealed);
        opened.map(|bytes| &*bytes).map_err(|_unspecified| BadSeal)
    }
}

/// A source of random nonces. It generates many at once, because one call to the generator costs more than encrypting a
/// small record.
pub(crate) struct Nonces {
    pool: [u8; Self::POOL],
    at: usize,
}

impl Nonces {
    const POOL: usize = NONCE_BYTES * 128;

    pub(crate) fn new() -> Self {
        Self {
            pool: [0; Self::POOL],
            at: Self::POOL,
        }
    }

    pub(crate) fn next(&mut self) -> [u8; NONCE_BYTES] {
        if self.at == Self::POOL {
            self.pool = random();
            self.at = 0;
        }
        let end = self.at + NONCE_BYTES;
        let nonce = self.pool[self.at..end].try_into();
        self.at = end;
        nonce.expect("the pool is a whole number of nonces")
    }
}

/// The key of one snapshot. It is sent along with the snapshot, because other members have different data keys.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("FileKey(..)")]
pub(crate) struct FileKey([u8; KEY_BYTES]);

impl FileKey {
    pub(crate) fn generate() -> Self {
        Self(random())
    }

    pub(crate) fn sealer(&self) -> Sealer {
        Sealer::new(&self.0)
    }

    /// Returns the form that is stored in a file header: this key encrypted with `key`, and the ID of `key`.
    pub(crate) fn wrap(&self, key: &DataKey) -> WrappedKey {
        let salt = random();
        let mut wrapped = [0; WRAPPED_BYTES];
        wrapped[..KEY_BYTES].copy_from_slice(&self.0);
        // The wrapping key is unique to this salt and is used once, so a fixed nonce is safe.
        let wrapper = wrapper(key, &salt);
        let tag = wrapper.seal([0; NONCE_BYTES], &[], &mut wrapped[..KEY_BYTES]);
        wrapped[KEY_BYTES..].copy_from_slice(&tag);
        WrappedKey {
            id: key.id(),
            salt,
            wrapped,
        }
    }
}

impl Drop for FileKey {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WrappedKey {
    pub(crate) id: [u8; KEY_ID_BYTES],
    pub(crate) salt: [u8; SALT_BYTES],
    pub(crate) wrapped: [u8; WRAPPED_BYTES],
}

impl WrappedKey {
    /// Decrypts the file key. Returns `Ok(None)` if another data key wrapped it.
    pub(crate) fn unwrap(&self, key: &DataKey) -> Result<Option<FileKey>, BadSeal> {
        if key.id() != self.id {
            return Ok(None);
        }
        let mut wrapped = self.wrapped;
        let opened = wrapper(key, &self.salt).open([0; NONCE_BYTES], &[], &mut wrapped)?;
        let key = FileKey(opened.try_into().map_err(|_length| BadSeal)?);
        wrapped.zeroize();
        Ok(Some(key))
    }
}

fn wrapper(key: &DataKey, salt: &[u8; SALT_BYTES]) -> Sealer {
    Sealer::derived(key, salt, b"shoal snapshot key")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn decryption_succeeds_only_with_the_parameters_used_for_encryption() {
        let key = DataKey::from_bytes([1; 32]);
        let sealer = Sealer::of_segment(&key, &[2; 32]);
        let mut bytes = b"a secret".to_vec();
        let tag = sealer.seal([3; 12], b"place", &mut bytes);
        bytes.extend(tag);
        assert!(!bytes.windows(6).any(|part| part == b"secret"));
        let open = |sealer: &Sealer, nonce, place: &[u8]| {
            let mut bytes = bytes.clone();
            sealer
                .open([nonce; 12], place, &mut bytes)
                .map(<[u8]>::to_vec)
        };
        assert_eq!(open(&sealer, 3, b"place"), Ok(b"a secret".to_vec()));
        assert_eq!(open(&sealer, 4, b"place"), Err(BadSeal));
        assert_eq!(open(&sealer, 3, b"elsewhere"), Err(BadSeal));
        let other = Sealer::of_segment(&key, &[9; 32]);
        assert_eq!(open(&other, 3, b"place"), Err(BadSeal));
    }

    #[test]
    fn decrypting_a_stored_key_requires_the_correct_master_key() {
        let data_key = |byte: u8| DataKey::from_bytes([byte; 32]);
        let key = FileKey::generate();
        let wrapped = key.wrap(&DataKey::from_bytes([1; 32]));
        assert_eq!(wrapped.unwrap(&data_key(1)), Ok(Some(key.clone())));
        assert_eq!(wrapped.unwrap(&data_key(2)), Ok(None));
        let mut damaged = wrapped.clone();
        damaged.wrapped[5] ^= 1;
        assert_eq!(damaged.unwrap(&data_key(1)), Err(BadSeal));
        assert_ne!(
            key.wrap(&DataKey::from_bytes([1; 32])),
            wrapped,
            "each salt is new"
        );
    }

    #[test]
    fn generated_encryption_nonces_are_unique() {
        let mut nonces = Nonces::new();
        let seen: BTreeSet<_> = (0..10_000).map(|_| nonces.next()).collect();
        assert_eq!(seen.len(), 10_000);
    }
}
