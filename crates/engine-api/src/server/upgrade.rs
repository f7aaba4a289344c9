//! Takes over an upgraded connection.
//!
//! Some clients, including Docker's Python SDK, read the response head through a buffer and lose any stream data that arrives
//! with it. So nothing is sent until the client has read the head. This is the only module of the crate that may use `unsafe`.

use std::{
    io,
    os::fd::{AsFd, AsRawFd},
};

use bytes::Bytes;
use hyper::upgrade::Upgraded;
use hyper_util::{
    rt::TokioIo,
    server::conn::auto::upgrade::{Parts, downcast},
};
use nix::sys::socket::{setsockopt, sockopt};
use shoal_backoff::Backoff;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpStream, UnixStream},
    time::{Duration, Instant, sleep},
};

use super::first_line::FirstLine;
use crate::swarm::BoxDuplex;

/// How long to wait for the client to read the head.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the client's connection once the client has read the response head.
pub(super) async fn take_over(upgraded: Upgraded) -> BoxDuplex {
    let upgraded = match downcast::<TokioIo<FirstLine<UnixStream>>>(upgraded) {
        Ok(parts) => return direct(parts).await,
        Err(upgraded) => upgraded,
    };
    match downcast::<TokioIo<FirstLine<TcpStream>>>(upgraded) {
        Ok(parts) => direct(parts).await,
        // The connection is forwarded or uses TLS, so its socket cannot be accessed directly.
        Err(upgraded) => Box::new(TokioIo::new(upgraded)),
    }
}

async fn direct<S>(parts: Parts<TokioIo<FirstLine<S>>>) -> BoxDuplex
where
    S: AsyncRead + AsyncWrite + AsFd + Send + Sync + Unpin + 'static,
{
    let (rest, answer, mut stream) = parts.io.into_inner().into_parts();
    if let Err(error) = stream.write_all(&answer).await {
        tracing::debug!(%error, "failed to send the upgrade response");
    }
    keep_alive(&stream);
    wait_until_read(&stream).await;
    with_prefix([parts.read_buf, rest].concat().into(), stream)
}

/// Enables TCP keepalive, to detect a client that has disappeared. Has no effect on Unix sockets.
fn keep_alive(socket: &impl AsFd) {
    const IDLE_SECONDS: u32 = 15;
    let _ = setsockopt(socket, sockopt::KeepAlive, &true);
    let _ = setsockopt(socket, sockopt::TcpKeepIdle, &IDLE_SECONDS);
    let _ = setsockopt(socket, sockopt::TcpKeepInterval, &IDLE_SECONDS);
}

/// Returns a stream that first yields `early`, the bytes that were already read, and then continues with `stream`.
fn with_prefix(
    early: Bytes,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> BoxDuplex {
    if early.is_empty() {
        return Box::new(stream);
    }
    let (reader, writer) = tokio::io::split(stream);
    Box::new(tokio::io::join(
        io::Cursor::new(early).chain(reader),
        writer,
    ))
}

async fn wait_until_read(stream: &impl AsFd) {
    let began = Instant::now();
    let mut backoff = Backoff::new(Duration::from_micros(20), Duration::from_millis(5));
    while unread(stream).is_ok_and(|bytes| bytes > 0) && began.elapsed() < READ_TIMEOUT {
        sleep(backoff.next_delay()).await;
    }
}

/// Returns the amount of sent data that the peer has not yet read (unix(7)) or acknowledged (tcp(7)), in bytes of kernel
/// memory.
#[allow(unsafe_code, reason = "no crate has this ioctl")]
fn unread(socket: &impl AsFd) -> io::Result<libc::c_int> {
    let mut bytes = 0;
    // SAFETY: the descriptor is open for as long as it is borrowed, and the kernel writes one int to a variable of this type.
    let result = unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[tokio::test]
    async fn a_sender_can_detect_unread_data_in_a_unix_socket() {
        let (mut here, mut there) = UnixStream::pair().unwrap();
        assert_eq!(unread(&here).unwrap(), 0);
        here.write_all(b"head").await.unwrap();
        assert!(unread(&here).unwrap() > 0);
        there.read_exact(&mut [0; 4]).await.unwrap();
        assert_eq!(unread(&here).unwrap(), 0);
    }

    #[tokio::test]
    async fn upgrading_an_http_connection_keeps_the_buffered_bytes() {
        let (here, mut there) = UnixStream::pair().unwrap();
        there.write_all(b"cd").await.unwrap();
        drop(there);
        let mut all = Vec::new();
        with_prefix(Bytes::from_static(b"ab"), here)
            .read_to_end(&mut all)
            .await
            .unwrap();
        assert_eq!(all, b"abcd");
    }
}
