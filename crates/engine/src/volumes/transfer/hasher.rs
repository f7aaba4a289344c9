//! The digests by which a pass compares blocks.

use std::sync::Arc;

use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use shoal_image::Digest;

pub(super) type Tag = [u8; 16];

/// GMAC, which is over ten times as fast as SHA-256 on a CPU without SHA instructions. With a new
/// random key, two different blocks match with a probability below 2^-110.
#[derive(Debug)]
pub(super) struct Gmac(LessSafeKey);

impl Gmac {
    pub(super) fn new(key: [u8; 16]) -> Self {
        let key = UnboundKey::new(&AES_128_GCM, &key).expect("the key has 128 bits");
        Self(LessSafeKey::new(key))
    }

    pub(super) fn tag(&self, block: &[u8]) -> Tag {
        // Nothing is encrypted, and only the holders of the key see the tags.
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        let tag = self
            .0
            .seal_in_place_separate_tag(nonce, Aad::from(block), &mut []);
        let tag = tag.expect("a block is within GCM's size limit");
        tag.as_ref().try_into().expect("a tag has 128 bits")
    }
}

/// SHA-256 by default, which all releases understand.
#[derive(Clone, Default)]
pub(crate) struct Hasher(Option<Arc<Gmac>>);

impl Hasher {
    pub(crate) fn keyed(key: [u8; 16]) -> Self {
        Self(Some(Arc::new(Gmac::new(key))))
    }

    pub(super) fn digest(&self, block: &[u8]) -> Digest {
        match &self.0 {
            Some(key) => Digest::of(&key.tag(block)),
            None => Digest::of(block),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keyed_digest_depends_on_content_length_and_key() {
        let digest = |key, block: &[u8]| Hasher::keyed([key; 16]).digest(block);
        assert_eq!(digest(1, b"a"), digest(1, b"a"));
        for other in [digest(1, b"b"), digest(1, b"a\0"), digest(2, b"a")] {
            assert_ne!(digest(1, b"a"), other);
        }
    }
}
