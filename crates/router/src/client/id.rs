//! The ID that connects a request's sample with the application's logs.

use http::HeaderValue;

pub(crate) const HEADER: &str = "x-request-id";

/// The length of a UUID.
const MAX_LENGTH: usize = 36;

#[derive(Clone, Copy)]
pub(crate) struct RequestId {
    bytes: [u8; MAX_LENGTH],
    length: usize,
}

impl RequestId {
    /// Returns 32 random hexadecimal digits.
    pub(crate) fn new() -> Self {
        let mut bytes = [0; MAX_LENGTH];
        let random = rand::random::<u128>().to_ne_bytes();
        for (pair, byte) in bytes.chunks_exact_mut(2).zip(random) {
            pair[0] = b"0123456789abcdef"[usize::from(byte >> 4)];
            pair[1] = b"0123456789abcdef"[usize::from(byte & 15)];
        }
        Self { bytes, length: 32 }
    }

    /// Returns the ID that a client or proxy has sent. Other text is never stored, because it
    /// could be anything: the ID is then empty, and the application still gets the header.
    pub(crate) fn sent(value: &HeaderValue) -> Self {
        let (text, mut bytes) = (value.as_bytes(), [0; MAX_LENGTH]);
        let is_id = text
            .iter()
            .all(|own| own.is_ascii_hexdigit() || *own == b'-');
        let length = if is_id && text.len() <= MAX_LENGTH {
            text.len()
        } else {
            0
        };
        bytes[..length].copy_from_slice(&text[..length]);
        Self { bytes, length }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }

    pub(crate) fn as_str(&self) -> &str {
        str::from_utf8(self.as_bytes()).unwrap_or_default()
    }
}
