//! The messages of a transfer. A connection carries one request and its answer.
//!
//! A message is JSON, prefixed with its length in four big-endian bytes. The content that an answer announces follows it
//! without framing.

use std::{io, time::Duration};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::{digest::Digest, document::DocumentError, layers::LayerError, registry::ManifestError};

/// A peer that sends or accepts nothing for this long has failed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const MESSAGE_MAX: u32 = 64 << 10;
/// The number of bytes that are read from or written to a blob at a time.
pub(super) const CHUNK_BYTES: usize = 512 << 10;

/// A connection to another node.
pub trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> PeerStream for T {}

pub(super) type Stream = Box<dyn PeerStream>;

/// A transfer from or to one peer failed.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("timed out after {} s without progress", IDLE_TIMEOUT.as_secs())]
    Timeout,
    #[error("{reason}")]
    Refused { reason: String },
    #[error("the peer sent an invalid message")]
    Protocol,
    #[error("the layer has {size} bytes; the limit is {limit}")]
    TooLarge { size: u64, limit: u64 },
    #[error("the content does not match the digest {0}")]
    WrongContent(Digest),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error(transparent)]
    Document(#[from] DocumentError),
    #[error(transparent)]
    Layer(#[from] LayerError),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// The documents from the pinned digest down to the configuration.
    Documents,
    Layer {
        diff_id: Digest,
        /// The part that the receiver already has.
        resume: Option<Position>,
    },
    /// The layer failed verification, so the sender should check its blob.
    Check { diff_id: Digest },
}

/// An offset in a compressed layer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) blob: Digest,
    pub(super) offset: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    /// The request is queued, or the sender's own pull is making progress. Another answer follows.
    Waiting,
    Refused {
        reason: String,
    },
    Documents {
        sizes: Vec<u64>,
    },
    /// The blob follows from `start` up to its total `size`. It starts at 0 if the request named another blob.
    Layer {
        start: Position,
        size: u64,
    },
    /// The check has started. Its result is not sent.
    Checking,
}

/// Applies the idle timeout to one step of a transfer.
pub(super) async fn timed<T>(step: impl Future<Output = io::Result<T>>) -> Result<T, PeerError> {
    let result = tokio::time::timeout(IDLE_TIMEOUT, step).await;
    Ok(result.map_err(|_elapsed| PeerError::Timeout)??)
}

/// Writes all of `bytes`. The timeout applies to each write, so a slow link is not an error.
pub(super) async fn write(stream: &mut Stream, mut bytes: &[u8]) -> Result<(), PeerError> {
    while !bytes.is_empty() {
        match timed(stream.write(bytes)).await? {
            0 => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
            written => bytes = &bytes[written..],
        }
    }
    Ok(())
}

pub(super) async fn send(
    stream: &mut Stream,
    message: &(impl Serialize + Sync),
) -> Result<(), PeerError> {
    let body = serde_json::to_vec(message).map_err(io::Error::from)?;
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    write(stream, &[&length.to_be_bytes()[..], &body[..]].concat()).await?;
    timed(stream.flush()).await
}

pub(super) async fn receive<T: DeserializeOwned>(stream: &mut Stream) -> Result<T, PeerError> {
    let length = timed(stream.read_u32()).await?;
    let body = read(stream, length.into(), MESSAGE_MAX.into()).await?;
    serde_json::from_slice(&body).map_err(|_| PeerError::Protocol)
}

/// Reads exactly `size` bytes, which the peer announced.
pub(super) async fn read(stream: &mut Stream, size: u64, limit: u64) -> Result<Vec<u8>, PeerError> {
    let size = usize::try_from(size).ok().filter(|_| size <= limit);
    let mut bytes = vec![0; size.ok_or(PeerError::Protocol)?];
    timed(stream.read_exact(&mut bytes)).await?;
    Ok(bytes)
}

/// Replaces `chunk` with the next `size` bytes. After an error, it holds the bytes that have arrived.
pub(super) async fn read_chunk(
    stream: &mut Stream,
    chunk: &mut Vec<u8>,
    size: u64,
) -> Result<(), PeerError> {
    chunk.clear();
    let mut rest = stream.take(size);
    while rest.limit() > 0 {
        if timed(rest.read_buf(chunk)).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
    }
    Ok(())
}
