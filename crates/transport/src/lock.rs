//! Encrypts a manager's keys on disk while its swarm is locked.
//!
//! ```text
//! "shoalock" | salt, 32 bytes | AES-256-GCM of the secret | tag, 16 bytes
//! ```
//!
//! The cipher's key is derived from the seal and the salt, so no key is used twice.

use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf, rand,
};
use zeroize::Zeroize;

const MAGIC: &[u8; 8] = b"shoalock";
const SALT_BYTES: usize = 32;
const KEY_BYTES: usize = 32;

/// The key that encrypts secrets. It is wiped from memory when dropped, and never displayed.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Seal(..)")]
pub struct Seal([u8; KEY_BYTES]);

impl Seal {
    pub fn new(secret: [u8; KEY_BYTES]) -> Self {
        Self(secret)
    }

    /// Returns whether `bytes` are in the sealed format.
    pub fn is_on(bytes: &[u8]) -> bool {
        bytes.starts_with(MAGIC)
    }

    pub fn close(&self, secret: &[u8]) -> Vec<u8> {
        let mut salt = [0; SALT_BYTES];
        rand::fill(&mut salt).expect("aws-lc ends the process rather than fail here");
        let mut sealed = secret.to_vec();
        let (key, nonce) = self.cipher(&salt);
        key.seal_in_place_append_tag(nonce, Aad::from(MAGIC), &mut sealed)
            .expect("a secret is short");
        [&MAGIC[..], &salt, &sealed].concat()
    }

    /// Decrypts `sealed`. Returns `None` if it was encrypted with another seal, or is corrupt.
    pub fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let rest = sealed.strip_prefix(MAGIC)?;
        let (salt, rest) = rest.split_first_chunk::<SALT_BYTES>()?;
        let mut secret = rest.to_vec();
        let (key, nonce) = self.cipher(salt);
        let length = key
            .open_in_place(nonce, Aad::from(MAGIC), &mut secret)
            .ok()?
            .len();
        secret.truncate(length);
        Some(secret)
    }

    fn cipher(&self, salt: &[u8; SALT_BYTES]) -> (LessSafeKey, Nonce) {
        let mut key = [0; KEY_BYTES];
        hkdf::Salt::new(hkdf::HKDF_SHA256, salt)
            .extract(&self.0)
            .expand(&[MAGIC], hkdf::HKDF_SHA256)
            .and_then(|derived| derived.fill(&mut key))
            .expect("HKDF gives as much as the hash is long");
        let cipher = UnboundKey::new(&AES_256_GCM, &key).expect("the key is as long as it must be");
        key.zeroize();
        // The key is used once.
        let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
        (LessSafeKey::new(cipher), nonce)
    }
}

impl Drop for Seal {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn autolock_decryption_rejects_corrupt_data_and_wrong_keys() {
        let seal = Seal::new([1; 32]);
        let sealed = seal.close(b"secret");
        assert!(Seal::is_on(&sealed));
        assert!(!sealed.windows(6).any(|part| part == b"secret"));
        assert_eq!(seal.open(&sealed).as_deref(), Some(&b"secret"[..]));
        assert_ne!(seal.close(b"secret"), sealed);
        assert_eq!(Seal::new([2; 32]).open(&sealed), None);
        for n in 0..sealed.len() {
            let mut damaged = sealed.clone();
            damaged[n] ^= 1;
            assert_eq!(seal.open(&damaged), None, "byte {n}");
            assert_eq!(seal.open(&sealed[..n]), None, "{n} bytes");
        }
        assert_eq!(format!("{seal:?}"), "Seal(..)");
    }

    /// An independent implementation sealed this sample. Every later release must be able to open
    /// it.
    #[test]
    fn the_autolock_encryption_format_does_not_change() {
        let sealed = hex::decode(GOLDEN).expect("hex");
        let secret = Seal::new([7; 32]).open(&sealed);
        assert_eq!(secret.as_deref(), Some(&b"golden"[..]));
    }

    const GOLDEN: &str = "73686f616c6f636b000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f\
        d23e021228e2477f53e9ac59e8ae1f232fdfb6bb66b0";
}
