//! The digests by which a pass compares blocks.

use std::sync::Arc;

use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use shoal_image::Digest;

/// SHA-256 by default, which all releases understand.
#[derive(Clone, Default)]
pub(crate) struct Hasher(Option<Arc<LessSafeKey>>);

impl Hasher {
    /// Uses GMAC, which is over ten times as fast on a CPU without SHA instructions. With a new
    /// random key for each pass, two different blocks match with a probability below 2^-110.
    pub(crate) fn keyed(key: [u8; 16]) -> Self {
        let key = UnboundKey::new(&AES_128_GCM, &key).expect("the key has 128 bits");
        Self(Some(Arc::new(LessSafeKey::new(key))))
    }

    pub(super) fn digest(&self, block: &[u8]) -> Digest {
        let Some(key) = &self.0 else {
            return Digest::of(block);
        };

        // Nothing is encrypted, and only the holders of the key see the tags.
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(block), &mut []);
        Digest::of(tag.expect("a block is within GCM's size limit").as_ref())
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
