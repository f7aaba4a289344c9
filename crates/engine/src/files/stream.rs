//! Between archives that are packed and unpacked on threads of their own, and clients that send and take them.

use std::io::{self, BufWriter, Read, Write};

use bytes::Bytes;
use futures_util::{StreamExt, stream, stream::BoxStream};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    runtime::Handle,
    sync::mpsc,
};

use super::access::Watchdog;

/// How much of an archive is sent at once, and how many such pieces wait for a client.
pub(super) const PIECE: usize = 128 << 10;
const PIECES: usize = 4;

/// An archive as it is packed. An error is its last piece.
pub type Archive = BoxStream<'static, io::Result<Bytes>>;

/// Bytes that come by themselves, for code that waits for them on a thread of its own.
pub(super) struct Blocking<R>(R, Handle, Watchdog);

impl<R> Blocking<R> {
    /// To be called on a thread of the executor.
    pub(super) fn new(bytes: R) -> Self {
        Self::watched(bytes, Watchdog::default())
    }

    pub(super) fn watched(bytes: R, watchdog: Watchdog) -> Self {
        Self(bytes, Handle::current(), watchdog)
    }
}

impl<R: AsyncRead + Unpin> Read for Blocking<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.block_on(self.2.wait(self.0.read(buffer)))?
    }
}

/// Packs an archive for as long as somebody takes its pieces.
pub(super) fn packed(
    watchdog: Watchdog,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
) -> Archive {
    let (sender, receiver) = mpsc::channel(PIECES);
    tokio::task::spawn_blocking(move || {
        let mut out = BufWriter::with_capacity(PIECE, Pieces(&sender, watchdog));
        let written = write(&mut out).and_then(|()| out.flush());
        drop(out);
        if let Err(error) = written {
            // Without it, half an archive would look whole. A client that has gone does not mind.
            // A task, so that a stalled client occupies no thread.
            tokio::spawn(async move { sender.send(Err(error)).await.is_ok() });
        }
    });
    stream::unfold(receiver, async |mut receiver| {
        Some((receiver.recv().await?, receiver))
    })
    .boxed()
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
