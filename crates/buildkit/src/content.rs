//! The messages of containerd's content service (`api/services/content/v1/content.proto`), through which a session provides its
//! cache directories.

use prost::{Message, bytes::Bytes};

/// The maximum size of the data in one message.
pub(crate) const CHUNK_SIZE: usize = 256 << 10;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReadRequest {
    #[prost(string, tag = "1")]
    pub(crate) digest: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReadResponse {
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) data: Bytes,
}

/// Each request gets one response.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct WriteRequest {
    #[prost(int32, tag = "1")]
    pub(crate) action: i32,
    /// The name of the transfer.
    #[prost(string, tag = "2")]
    pub(crate) reference: String,
    #[prost(uint64, tag = "3")]
    pub(crate) total: u64,
    /// The digest of the blob.
    #[prost(string, tag = "4")]
    pub(crate) expected: String,
    #[prost(uint64, tag = "5")]
    pub(crate) offset: u64,
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) data: Bytes,
}

impl WriteRequest {
    // The default action, 0, only opens the transfer.
    #[cfg(feature = "server")]
    pub(crate) const WRITE: i32 = 1;
    pub(crate) const COMMIT: i32 = 2;
}
