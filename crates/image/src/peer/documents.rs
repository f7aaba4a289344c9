//! The chain of documents from a pinned digest to an image's configuration.
//!
//! An image is pinned by the digest of an index, of a manifest, or of its configuration.

use super::protocol::PeerError;
use crate::{
    digest::Digest,
    document::ImageDocument,
    image::Image,
    platform::Platform,
    registry::{Manifest, ManifestError, choose},
    store::Inner,
};

/// Two levels of indexes, a manifest and the configuration.
pub(super) const DOCUMENTS_MAX: usize = 4;

/// Returns the digest of the document that follows a manifest or an index on this platform.
fn next(raw: &[u8]) -> Result<Digest, ManifestError> {
    Ok(match Manifest::parse(None, raw)?.0 {
        Manifest::Image { config, .. } => config.digest,
        Manifest::Index(entries) => {
            let entry = choose(&entries, &Platform::host())?;
            entry.descriptor.digest.clone()
        }
    })
}

/// Reads the chain of a stored image. Blocks.
pub(super) fn collect(
    inner: &Inner,
    image: &Image,
    mut digest: Digest,
) -> Result<Vec<Vec<u8>>, PeerError> {
    let mut chain = Vec::new();
    while digest != image.id.0 {
        if chain.len() + 1 == DOCUMENTS_MAX {
            return Err(ManifestError::Nested.into());
        }
        let raw = inner.blobs.read(&digest)?;
        digest = next(&raw)?;
        chain.push(raw);
    }
    chain.push(image.config.raw().to_vec());
    Ok(chain)
}

/// A chain that matches its pinned digest.
pub(super) struct Verified {
    pub(super) manifests: Vec<Vec<u8>>,
    pub(super) config: ImageDocument,
}

/// Verifies a peer's chain. Each document is hashed before it is parsed.
pub(super) fn verify(pinned: &Digest, mut chain: Vec<Vec<u8>>) -> Result<Verified, PeerError> {
    let config = chain.pop().ok_or(PeerError::Protocol)?;
    let mut expected = pinned.clone();
    for raw in &chain {
        if Digest::of(raw) != expected {
            return Err(PeerError::WrongContent(expected));
        }
        expected = next(raw)?;
    }
    if Digest::of(&config) != expected {
        return Err(PeerError::WrongContent(expected));
    }
    Ok(Verified {
        manifests: chain,
        config: ImageDocument::parse(&config)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        catalog::Descriptor,
        registry::{OCI_CONFIG, build},
    };

    #[test]
    fn a_manifest_and_config_from_a_peer_must_match_the_requested_digest() {
        let config = br#"{"rootfs":{"type":"layers","diff_ids":[]}}"#.to_vec();
        let other = br#"{"author":"x","rootfs":{"type":"layers","diff_ids":[]}}"#.to_vec();
        let manifest = build(&Descriptor::of(OCI_CONFIG, &config), &[]);
        let (id, pinned) = (Digest::of(&config), Digest::of(&manifest));

        assert_eq!(verify(&id, vec![config.clone()]).unwrap().config.id().0, id);
        let verified = verify(&pinned, vec![manifest.clone(), config.clone()]).unwrap();
        assert_eq!(verified.config.id().0, id);

        let forged = build(&Descriptor::of(OCI_CONFIG, &other), &[]);
        for chain in [
            vec![config],
            vec![manifest, other.clone()],
            vec![forged, other],
        ] {
            let result = verify(&pinned, chain);
            assert!(matches!(result, Err(PeerError::WrongContent(_))));
        }
    }
}
