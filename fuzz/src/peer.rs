//! An in-memory connection for hyper, which needs no runtime.

use std::{
    io,
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
};

use hyper::rt::{Read, ReadBufCursor, Write};

/// The other end of a connection. It sends `input`, closes, and discards what it receives.
pub struct Peer<'a> {
    pub input: &'a [u8],
    /// The peer is a server that has not received its request yet.
    pub is_waiting: bool,
}

impl Read for Peer<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        mut buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_waiting {
            return Poll::Pending;
        }

        let length = self.input.len().min(buffer.remaining());
        buffer.put_slice(self.input.split_off(..length).unwrap());
        Poll::Ready(Ok(()))
    }
}

impl Write for Peer<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.is_waiting = false;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Polls both futures in turn until `main` completes.
pub fn drive<T>(background: impl Future, main: impl Future<Output = T>) -> T {
    let mut context = Context::from_waker(Waker::noop());
    let mut main = pin!(main);
    let mut background = pin!(async {
        background.await;
        std::future::pending::<()>().await;
    });

    loop {
        let _ = background.as_mut().poll(&mut context);
        if let Poll::Ready(output) = main.as_mut().poll(&mut context) {
            return output;
        }
    }
}
