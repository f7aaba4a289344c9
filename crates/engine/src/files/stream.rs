//! Connects the blocking threads that pack and unpack archives to asynchronous clients.

use std::io::{self, BufWriter, Read, Write};

use bytes::Bytes;
use futures_util::{StreamExt, stream, stream::BoxStream};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    runtime::Handle,
    sync::mpsc,
};

use super::access::Watchdog;

/// The size of a chunk, and the number of chunks that are buffered for a client.
pub(super) const CHUNK_SIZE: usize = 128 << 10;
const PIECES: usize = 4;

/// A stream of archive chunks. An error ends it.
pub type Archive = BoxStream<'static, io::Result<Bytes>>;

/// Adapts an asynchronous reader for use on a blocking thread.
pub(super) struct Blocking<R>(R, Handle, Watchdog);

impl<R> Blocking<R> {
    /// Must be called from within the Tokio runtime.
    pub(super) fn new(bytes: R, watchdog: Watchdog) -> Self {
        Self(bytes, Handle::current(), watchdog)
    }
}

impl<R: AsyncRead + Unpin> Read for Blocking<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.block_on(self.2.wait(self.0.read(buffer)))?
    }
}

/// Packs an archive on a blocking thread, until the stream is dropped.
pub(super) fn packed(
    watchdog: Watchdog,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
) -> Archive {
    let (sender, mut receiver) = mpsc::channel(PIECES);
    tokio::task::spawn_blocking(move || {
        let mut out = BufWriter::with_capacity(CHUNK_SIZE, Pieces(&sender, watchdog));
        let written = write(&mut out).and_then(|()| out.flush());
        drop(out);
        if let Err(error) = written {
            // Without the error, a truncated archive would look complete. It is sent from a task, so that a stalled client does
            // not occupy a thread.
            tokio::spawn(async move { sender.send(Err(error)).await.is_ok() });
        }
    });
    stream::poll_fn(move |context| receiver.poll_recv(context)).boxed()
}

struct Pieces<'a>(&'a mpsc::Sender<io::Result<Bytes>>, Watchdog);

impl Write for Pieces<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let send = self.0.send(Ok(Bytes::copy_from_slice(bytes)));
        let sent = Handle::current().block_on(self.1.wait(send))?;
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
