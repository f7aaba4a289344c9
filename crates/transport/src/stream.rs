//! A bidirectional byte stream of any kind, and single frames on it.
//!
//! `read_frame` never reads past its frame, so another protocol can follow. A [`session`](crate::session) reads ahead,
//! and therefore owns its stream to the end.

use std::io;

use serde::{Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::{
    codec,
    session::{ReceiveError, SendError},
};

/// The initial capacity of a frame's buffer.
const FIRST_BYTES: usize = 4 << 10;

/// A bidirectional byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Duplex for T {}

/// A TLS connection or an in-process pipe. Shut it down after the last write, or a TLS reader reports an error.
pub type Stream = Box<dyn Duplex>;

/// Writes one message as a frame and flushes it.
pub async fn write_frame<T: Serialize>(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &T,
) -> Result<(), SendError> {
    let body = codec::encode(message)?;
    let length = u32::try_from(body.len()).map_err(|_| io::ErrorKind::FileTooLarge);
    let length = length.map_err(io::Error::from)?.to_be_bytes();
    stream.write_all(&[&length[..], &body].concat()).await?;
    stream.flush().await?;
    Ok(())
}

/// Reads one message of at most `limit` bytes; `None` when the stream ends before it begins.
pub async fn read_frame<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    limit: usize,
) -> Result<Option<T>, ReceiveError> {
    let mut length = [0; 4];
    if stream.read(&mut length[..1]).await? == 0 {
        return Ok(None);
    }
    stream.read_exact(&mut length[1..]).await?;
    let length = usize::try_from(u32::from_be_bytes(length)).expect("32 bits fit into usize");
    if length > limit {
        return Err(ReceiveError::TooLong { length, limit });
    }
    // The peer controls the length, so allocate memory only as the bytes arrive.
    let mut body = Vec::with_capacity(length.min(FIRST_BYTES));
    let read = stream
        .take(u64::try_from(length).expect("usize fits into 64 bits"))
        .read_to_end(&mut body)
        .await?;
    if read < length {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    Ok(Some(codec::decode(&body)?))
}

#[cfg(test)]
mod tests {
    use shoal_types::wire::Purpose;

    use super::*;
    use crate::session;

    #[tokio::test]
    async fn reading_a_frame_does_not_consume_the_bytes_that_follow_it() {
        let (mut near, mut far) = session::local_stream();
        write_frame(&mut near, &Purpose::Reply { ticket: 7 })
            .await
            .expect("written");
        near.write_all(b"then bytes").await.expect("written");
        drop(near);
        let purpose = read_frame(&mut far, 64).await.expect("read");
        assert_eq!(purpose, Some(Purpose::Reply { ticket: 7 }));
        let mut rest = String::new();
        far.read_to_string(&mut rest).await.expect("read");
        assert_eq!(rest, "then bytes");
    }

    #[tokio::test]
    async fn sessions_and_raw_streams_use_the_same_frame_format() {
        let (mut near, far) = session::local_stream();
        write_frame(&mut near, &Purpose::Session)
            .await
            .expect("written");
        let (_out, mut input) = session::open::<Purpose, Purpose, _>(far);
        assert_eq!(
            input.receive().await.expect("received"),
            Some(Purpose::Session)
        );
    }

    #[tokio::test]
    async fn oversized_or_truncated_frames_are_rejected() {
        let (mut near, mut far) = session::local_stream();
        near.write_all(&65u32.to_be_bytes()).await.expect("written");
        assert!(matches!(
            read_frame::<Purpose>(&mut far, 64).await,
            Err(ReceiveError::TooLong {
                length: 65,
                limit: 64
            })
        ));
        let (mut near, mut far) = session::local_stream();
        near.write_all(&[0, 0, 0, 9, 1]).await.expect("written");
        drop(near);
        assert!(matches!(
            read_frame::<Purpose>(&mut far, 64).await,
            Err(ReceiveError::Io(_))
        ));
        assert!(matches!(
            read_frame::<Purpose>(&mut far, 64).await,
            Ok(None)
        ));
    }
}
