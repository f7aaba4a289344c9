//! Content digests: the names of blobs, layers and images.

use std::{io, str::FromStr};

use derive_more::Display;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// Length of the hexadecimal part of a SHA-256 digest.
const SHA256_HEX: usize = 64;

/// Length of an abbreviated id (`docker images`, progress lines).
const SHORT_HEX: usize = 12;

/// The text is not a digest that this store can verify.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseDigestError {
    #[error("invalid digest {0:?}: expected \"sha256:\" and 64 characters of 0-9 and a-f")]
    Malformed(String),
    /// The algorithm is not sha256. OCI also defines sha512, but no registry is known to use it.
    #[error("unsupported digest algorithm in {0:?}: only sha256 can be verified")]
    Algorithm(String),
}

/// `sha256:` and 64 lowercase hexadecimal characters (OCI image-spec, descriptor.md).
#[derive(
    Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display, derive_more::Debug,
)]
#[serde(try_from = "String", into = "String")]
#[debug("{_0}")]
pub struct Digest(Box<str>);

impl Digest {
    /// The digest of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        let mut hasher = Hasher::default();
        hasher.update(bytes);
        hasher.finish()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The hexadecimal part, 64 characters.
    pub fn hex(&self) -> &str {
        &self.0["sha256:".len()..]
    }

    /// The first twelve hexadecimal characters, as Docker abbreviates ids.
    pub fn short(&self) -> &str {
        &self.hex()[..SHORT_HEX]
    }
}

impl FromStr for Digest {
    type Err = ParseDigestError;

    fn from_str(text: &str) -> Result<Self, ParseDigestError> {
        let malformed = || ParseDigestError::Malformed(text.to_owned());
        let (algorithm, hex) = text.split_once(':').ok_or_else(malformed)?;
        if algorithm != "sha256" {
            return Err(ParseDigestError::Algorithm(text.to_owned()));
        }
        let lower_hex = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
        if hex.len() == SHA256_HEX && hex.bytes().all(lower_hex) {
            Ok(Self(text.into()))
        } else {
            Err(malformed())
        }
    }
}

impl TryFrom<String> for Digest {
    type Error = ParseDigestError;

    fn try_from(text: String) -> Result<Self, ParseDigestError> {
        text.parse()
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.0.into()
    }
}

/// The ID of an image, which is the digest of the exact bytes of its configuration document.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct ImageId(pub Digest);

impl ImageId {
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// The first twelve hexadecimal characters.
    pub fn short(&self) -> &str {
        self.0.short()
    }
}

impl FromStr for ImageId {
    type Err = ParseDigestError;

    fn from_str(text: &str) -> Result<Self, ParseDigestError> {
        text.parse().map(Self)
    }
}

/// An incremental SHA-256 hasher.
#[derive(Default, Clone)]
pub struct Hasher(Sha256);

impl Hasher {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn finish(self) -> Digest {
        Digest(format!("sha256:{}", hex::encode(self.0.finalize())).into())
    }
}

/// Writes to `inner` and hashes the bytes that were written.
pub struct HashingWriter<W> {
    inner: W,
    hasher: Hasher,
    written: u64,
}

impl<W: io::Write> HashingWriter<W> {
    pub fn new(inner: W) -> Self {
        Self {
            inner,
            hasher: Hasher::default(),
            written: 0,
        }
    }

    /// Returns the inner writer, and the digest and count of the bytes written.
    pub fn finish(self) -> (W, Digest, u64) {
        (self.inner, self.hasher.finish(), self.written)
    }
}

impl<W: io::Write> io::Write for HashingWriter<W> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let n = self.inner.write(buf)?;
        self.hasher.update(&buf[..n]);
        self.written += n as u64;
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lowercase_sha256_is_a_digest() {
        let empty = Digest::of(b"");
        assert_eq!(
            empty.as_str(),
            "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
        );
        assert_eq!(empty.as_str().parse::<Digest>().unwrap(), empty);
        assert_eq!(empty.short(), "e3b0c44298fc");
        let upper = format!("sha256:{}", empty.hex().to_uppercase());
        assert!(matches!(
            upper.parse::<Digest>(),
            Err(ParseDigestError::Malformed(_))
        ));
        assert!(matches!(
            "sha256:../../x".parse::<Digest>(),
            Err(ParseDigestError::Malformed(_))
        ));
        assert!(matches!(
            "sha512:00".parse::<Digest>(),
            Err(ParseDigestError::Algorithm(_))
        ));
    }
}
