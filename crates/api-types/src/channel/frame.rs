//! A frame is its kind (1 byte), its stream and its length (4 bytes each, big-endian), and a payload.

use std::{io, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncReadExt},
    time::timeout,
};

pub(super) const PING: u8 = 0;
/// Opens a stream. The payload is a port.
pub(super) const OPEN: u8 = 1;
pub(super) const ACCEPT: u8 = 2;
pub(super) const DATA: u8 = 3;
/// Ends one direction of a stream.
pub(super) const END: u8 = 4;
/// Permits more data. The payload is the amount.
pub(super) const CREDIT: u8 = 5;
/// Aborts a stream. The payload is the reason.
pub(super) const RESET: u8 = 6;
/// The payload is a [`Message`](super::Message) in JSON.
pub(super) const MESSAGE: u8 = 7;

pub(super) const HEADER: usize = 9;
pub(super) const MAX_PAYLOAD: usize = 256 << 10;
/// A peer that sends nothing for this long is gone.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) type Reader<'a> = &'a mut (dyn AsyncRead + Send + Unpin);

pub(super) struct Frame {
    pub(super) kind: u8,
    pub(super) stream: u32,
    pub(super) payload: Vec<u8>,
}

pub(super) fn header(kind: u8, stream: u32, length: usize) -> [u8; HEADER] {
    let mut header = [kind; HEADER];
    header[1..5].copy_from_slice(&stream.to_be_bytes());
    header[5..].copy_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
    header
}

pub(super) async fn read(reader: Reader<'_>) -> io::Result<Frame> {
    let header = read_exactly(reader, HEADER).await?;
    let length = number(&header[5..])? as usize;
    if length > MAX_PAYLOAD {
        return Err(invalid());
    }

    Ok(Frame {
        kind: header[0],
        stream: number(&header[1..5])?,
        payload: read_exactly(reader, length).await?,
    })
}

/// The timeout applies to each read, because a whole frame can take longer on a slow link.
async fn read_exactly(reader: Reader<'_>, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(length);
    let mut reader = reader.take(length as u64);
    while bytes.len() < length {
        if timeout(SILENCE_TIMEOUT, reader.read_buf(&mut bytes)).await?? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(bytes)
}

pub(super) fn number(bytes: &[u8]) -> io::Result<u32> {
    bytes
        .try_into()
        .map(u32::from_be_bytes)
        .map_err(|_| invalid())
}

pub(super) fn invalid() -> io::Error {
    io::ErrorKind::InvalidData.into()
}
