//! Computes the key files and the configuration of a new repository, in restic's format.
//!
//! restic protects a key with half a second of scrypt, because people choose weak passwords. Ours
//! have 256 random bits, so the cheapest parameters are as safe.
//!
//! Everything is derived from the repository's password. An interrupted creation can therefore be
//! repeated, and two concurrent ones write the same files.

use aws_lc_rs::{
    cipher::{AES_128, AES_256, EncryptingKey, EncryptionContext, UnboundCipherKey},
    hmac,
    iv::FixedLength,
};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use poly1305::{Poly1305, universal_hash::KeyInit as _};
use serde_json::json;
use sha2::{Digest as _, Sha256};

/// The logarithm of scrypt's parameter N. Its other two are 1.
const COST: u8 = 4;
/// The degree of the polynomial that selects the boundaries of chunks.
const DEGREE: u32 = 53;

/// An AES-256 key, followed by the two halves `k` and `r` of a Poly1305-AES key.
type Key = [u8; 64];

pub(super) struct KeyFile {
    /// The digest of the content.
    pub(super) name: String,
    pub(super) content: String,
}

/// The secret from which a repository's random values are derived.
pub(super) struct Seed(hmac::Key);

impl Seed {
    pub(super) fn new(password: &str) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA512, password.as_bytes()))
    }

    /// Returns the file that lets `password` open the repository.
    pub(super) fn key_file(&self, password: &str) -> KeyFile {
        let (master, encode) = (self.master(), |bytes: &[u8]| BASE64_STANDARD.encode(bytes));
        let plain = json!({
            "encrypt": encode(&master[..32]),
            "mac": {"k": encode(&master[32..48]), "r": encode(&master[48..])},
        });

        let (salt, mut key) = (self.derive("salt", b""), [0; 64]);
        let cost = scrypt::Params::new(COST, 1, 1).expect("the parameters are valid");
        scrypt::scrypt(password.as_bytes(), &salt, &cost, &mut key).expect("the length is valid");

        let content = json!({
            "N": 1 << COST,
            "created": "1970-01-01T00:00:00Z",
            "data": encode(&self.seal(&key, plain.to_string())),
            "hostname": "shoal",
            "kdf": "scrypt",
            "p": 1,
            "r": 1,
            "salt": encode(&salt),
            "username": "shoal",
        });
        let content = content.to_string();
        let name = hex::encode(Sha256::digest(&content));
        KeyFile { name, content }
    }

    /// Returns the file `config`. Version 2 compresses, and restic reads it from release 0.14 on.
    pub(super) fn config(&self) -> Vec<u8> {
        let config = json!({
            "chunker_polynomial": format!("{:x}", self.polynomial()),
            "id": hex::encode(&self.derive("id", b"")[..32]),
            "version": 2,
        });
        self.seal(&self.master(), config.to_string())
    }

    fn master(&self) -> Key {
        self.derive("master", b"")
    }

    fn derive(&self, purpose: &str, input: &[u8]) -> [u8; 64] {
        let tag = hmac::sign(&self.0, &[purpose.as_bytes(), b"\0", input].concat());
        tag.as_ref().try_into().expect("SHA-512 has 64 bytes")
    }

    /// Returns the nonce, the text encrypted with AES-256-CTR, and its Poly1305-AES tag.
    fn seal(&self, key: &Key, plain: String) -> Vec<u8> {
        const VALID: &str = "the key and the nonce have valid lengths";

        // A nonce that depends on the text is never used for another text.
        let mut text = plain.into_bytes();
        let nonce = &self.derive("nonce", &[&key[..], &text].concat())[..16];
        let context = EncryptionContext::Iv128(FixedLength::try_from(nonce).expect(VALID));
        let cipher = UnboundCipherKey::new(&AES_256, &key[..32]).and_then(EncryptingKey::ctr);
        let encrypted = cipher.and_then(|cipher| cipher.less_safe_encrypt(&mut text, context));
        encrypted.expect(VALID);

        let mut one_time = [&key[48..], nonce].concat();
        let cipher = UnboundCipherKey::new(&AES_128, &key[32..48]).and_then(EncryptingKey::ecb);
        let encrypted = cipher.and_then(|cipher| cipher.encrypt(&mut one_time[16..]));
        encrypted.expect(VALID);
        let tag = Poly1305::new_from_slice(&one_time).expect(VALID);

        [nonce, &text, &tag.compute_unpadded(&text)].concat()
    }

    /// Returns an irreducible polynomial over GF(2), with one bit for each coefficient.
    fn polynomial(&self) -> u64 {
        let mut candidates = (0..u32::MAX).map(|attempt| {
            let random = self.derive("polynomial", &attempt.to_be_bytes());
            let bits = u64::from_be_bytes(*random.first_chunk().expect("it has 64 bytes"));
            (bits >> (u64::BITS - DEGREE)) | 1 << DEGREE | 1
        });
        let found = candidates.find(|candidate| is_irreducible(*candidate));
        found.expect("about one candidate in 27 is irreducible")
    }
}

/// Ben-Or's test: x^(2^i) + x is a multiple of each irreducible polynomial of degree i.
fn is_irreducible(polynomial: u64) -> bool {
    const X: u128 = 2;

    let (modulus, mut power) = (u128::from(polynomial), X);
    (0..polynomial.ilog2() / 2).all(|_| {
        let squared = (0..64).map(|bit| (power >> bit & 1) << (2 * bit)).sum();
        power = remainder(squared, modulus);

        let (mut divisor, mut rest) = (modulus, power ^ X);
        while rest != 0 {
            (divisor, rest) = (rest, remainder(divisor, rest));
        }
        divisor == 1
    })
}

fn remainder(mut dividend: u128, divisor: u128) -> u128 {
    while dividend != 0 && dividend.ilog2() >= divisor.ilog2() {
        dividend ^= divisor << (dividend.ilog2() - divisor.ilog2());
    }
    dividend
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_irreducible_polynomials_is_that_of_gauss() {
        for (degree, count) in [(2, 1), (3, 2), (8, 30), (11, 186)] {
            let all = 1 << degree..2 << degree;
            assert_eq!(all.filter(|bits| is_irreducible(*bits)).count(), count);
        }
        assert_eq!(Seed::new("password").polynomial().ilog2(), DEGREE);
    }

    #[test]
    fn each_repository_has_its_own_master_key() {
        let [first, second] = ["first", "second"].map(Seed::new);
        assert_ne!(first.master(), second.master());
        assert_ne!(first.key_file("both").name, second.key_file("both").name);
        assert_eq!(first.config(), Seed::new("first").config());
    }
}
