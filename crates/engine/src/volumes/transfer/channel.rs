//! The frames of a volume stream, for use on a blocking thread.

use std::{
    io,
    time::{Duration, Instant},
};

use serde::{Serialize, de::DeserializeOwned};
use shoal_types::{text::error_chain, wire::VolumeFrame};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufStream},
    runtime::Handle,
};
use tokio_util::sync::CancellationToken;

use super::{error::TransferError, hasher::Hasher};

const BUFFER_SIZE: usize = 64 << 10;
/// Buffered frames are flushed after this time, so that the leader sees progress.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// One node's end of a transfer. It has no timeout, because the leader closes an idle stream and TCP detects a dead leader.
pub(crate) struct Channel {
    stream: BufStream<Box<dyn Duplex>>,
    runtime: Handle,
    cancelled: CancellationToken,
    flushed_at: Instant,
    payload: Vec<u8>,
    /// Both ends must use the same one.
    pub(crate) hasher: Hasher,
}

impl Channel {
    /// Must be called from within the Tokio runtime. All operations fail once `cancelled` is cancelled.
    pub(crate) fn new(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        cancelled: CancellationToken,
    ) -> Self {
        let stream: Box<dyn Duplex> = Box::new(stream);
        Self {
            stream: BufStream::with_capacity(BUFFER_SIZE, BUFFER_SIZE, stream),
            runtime: Handle::current(),
            cancelled,
            flushed_at: Instant::now(),
            payload: Vec::new(),
            hasher: Hasher::default(),
        }
    }

    pub(crate) fn send(&mut self, message: &impl Serialize) -> Result<(), TransferError> {
        let bytes = serde_json::to_vec(message).expect("messages are plain data with string keys");
        self.send_bytes(&bytes)
    }

    pub(crate) fn send_bytes(&mut self, bytes: &[u8]) -> Result<(), TransferError> {
        self.write(VolumeFrame::Data, bytes)?;
        if self.flushed_at.elapsed() > FLUSH_INTERVAL {
            self.flush()?;
        }
        Ok(())
    }

    pub(crate) fn flush(&mut self) -> Result<(), TransferError> {
        self.flushed_at = Instant::now();
        wait(&self.runtime, &self.cancelled, self.stream.flush())
    }

    pub(crate) fn receive<T: DeserializeOwned>(&mut self) -> Result<T, TransferError> {
        let message = serde_json::from_slice(self.receive_bytes()?);
        message.map_err(|_| TransferError::Protocol("an unknown message"))
    }

    pub(crate) fn receive_bytes(&mut self) -> Result<&[u8], TransferError> {
        let header = wait(&self.runtime, &self.cancelled, self.stream.read_u32())?;
        let Some((VolumeFrame::Data, length)) = VolumeFrame::parse(header) else {
            return Err(TransferError::Protocol("an unexpected frame"));
        };
        if self.payload.len() < length {
            self.payload = vec![0; length];
        }
        let read = self.stream.read_exact(&mut self.payload[..length]);
        wait(&self.runtime, &self.cancelled, read)?;
        Ok(&self.payload[..length])
    }

    /// Reports the result to the leader, and waits for it to close the stream. Closing first could reset the connection and
    /// discard the report.
    pub(crate) fn finish(mut self, result: &Result<(), TransferError>) {
        let written = match result {
            Ok(()) => self.write(VolumeFrame::Done, &[]),
            Err(TransferError::Connection(_)) => return,
            Err(error) => self.write(VolumeFrame::Failed, error_chain(error).as_bytes()),
        };
        if written.and_then(|()| self.flush()).is_ok() {
            let mut sink = tokio::io::sink();
            let drain = tokio::io::copy(&mut self.stream, &mut sink);
            // The leader may close the stream without a TLS shutdown.
            let _ = wait(&self.runtime, &self.cancelled, drain);
        }
    }

    fn write(&mut self, kind: VolumeFrame, payload: &[u8]) -> Result<(), TransferError> {
        let header = kind.header(payload.len()).ok_or(TransferError::Limit {
            limit: VolumeFrame::LIMIT,
            unit: "bytes of encoded attributes per file",
        })?;
        let stream = &mut self.stream;
        wait(&self.runtime, &self.cancelled, async {
            stream.write_u32(header).await?;
            stream.write_all(payload).await
        })
    }
}

fn wait<T>(
    runtime: &Handle,
    cancelled: &CancellationToken,
    operation: impl Future<Output = io::Result<T>>,
) -> Result<T, TransferError> {
    let result = runtime.block_on(cancelled.run_until_cancelled(operation));
    let result = result.unwrap_or_else(|| Err(io::ErrorKind::ConnectionAborted.into()));
    result.map_err(TransferError::Connection)
}
