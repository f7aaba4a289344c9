//! The format of multiplexed output (moby `api/pkg/stdcopy`). Each frame has one byte that identifies the stream, three zero
//! bytes, a big-endian length, and then the payload.

use bytes::{Buf, Bytes, BytesMut};

use super::common::object;

object! {
    /// A line of a log search, unless `Error` or `CaughtUp` is set.
    LogEntry {
        /// RFC 3339 with nine fractional digits.
        time: String = "Time" omitempty;
        /// The service's name, without the prefix of the stack that was searched.
        service: String = "Service" omitempty;
        /// The task's slot, or 0 if it has none.
        replica: u64 = "Replica" omitempty;
        task: String = "Task" omitempty;
        /// The node's host name.
        node: String = "Node" omitempty;
        node_id: String = "NodeID" omitempty;
        stderr: bool = "Stderr" omitempty;
        /// The line without its ending. It may have control characters.
        text: String = "Text" omitempty;
        /// Names a node whose lines are missing.
        error: String = "Error" omitempty;
        /// All stored lines have been sent.
        caught_up: bool = "CaughtUp" omitempty;
    }
}

/// Which stream a frame belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogStream {
    Stdin,
    Stdout,
    Stderr,
    /// A daemon error that occurred after the response had started.
    System,
}

/// One piece of output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogFrame {
    pub stream: LogStream,
    pub payload: Bytes,
}

/// The error returned when the bytes are not valid multiplexed output.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("unknown output stream {0}")]
    UnknownStream(u8),
    #[error("output frame of {0} bytes exceeds the size limit")]
    TooLarge(u32),
    #[error("the output ended in the middle of a frame")]
    Truncated,
}

const HEADER: usize = 8;

/// The maximum size of a frame. Writers split longer lines into several frames.
const MAX_FRAME: u32 = 16 << 20;

impl LogStream {
    /// Encodes `payload` as one frame of this stream.
    pub fn frame(self, payload: &[u8]) -> Bytes {
        let length = u32::try_from(payload.len()).expect("output is read in small pieces");
        let header = [[self as u8, 0, 0, 0], length.to_be_bytes()];
        [header.as_flattened(), payload].concat().into()
    }
}

impl LogFrame {
    pub fn encode(&self) -> Bytes {
        self.stream.frame(&self.payload)
    }
}

/// Splits a byte stream into frames.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    pending: BytesMut,
}

impl FrameDecoder {
    pub fn push(&mut self, bytes: &[u8]) {
        self.pending.extend_from_slice(bytes);
    }

    /// The next whole frame; `None` until more bytes are pushed.
    pub fn next_frame(&mut self) -> Result<Option<LogFrame>, FrameError> {
        let Some(header) = self.pending.first_chunk::<HEADER>() else {
            return Ok(None);
        };
        let stream = match header[0] {
            0 => LogStream::Stdin,
            1 => LogStream::Stdout,
            2 => LogStream::Stderr,
            3 => LogStream::System,
            other => return Err(FrameError::UnknownStream(other)),
        };
        let length = u32::from_be_bytes([header[4], header[5], header[6], header[7]]);
        if length > MAX_FRAME {
            return Err(FrameError::TooLarge(length));
        }
        let length = length as usize;
        if self.pending.len() < HEADER + length {
            return Ok(None);
        }
        self.pending.advance(HEADER);
        let payload = self.pending.split_to(length).freeze();
        Ok(Some(LogFrame { stream, payload }))
    }

    /// Fails when the stream ended inside a frame.
    pub fn finish(&self) -> Result<(), FrameError> {
        if self.pending.is_empty() {
            Ok(())
        } else {
            Err(FrameError::Truncated)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_survive_any_cut_of_the_stream() {
        let frames = [
            LogFrame {
                stream: LogStream::Stdout,
                payload: Bytes::from_static(b"one\n"),
            },
            LogFrame {
                stream: LogStream::Stderr,
                payload: Bytes::new(),
            },
            LogFrame {
                stream: LogStream::System,
                payload: Bytes::from_static(b"three"),
            },
        ];
        let bytes: Vec<u8> = frames.iter().flat_map(super::LogFrame::encode).collect();
        for size in 1..bytes.len() {
            let mut decoder = FrameDecoder::default();
            let mut out = Vec::new();
            for piece in bytes.chunks(size) {
                decoder.push(piece);
                while let Some(frame) = decoder.next_frame().unwrap() {
                    out.push(frame);
                }
            }
            assert_eq!(out, frames);
            assert_eq!(decoder.finish(), Ok(()));
        }
    }

    #[test]
    fn bytes_that_are_no_frames_are_refused() {
        let mut decoder = FrameDecoder::default();
        decoder.push(b"HTTP/1.1");
        assert_eq!(decoder.next_frame(), Err(FrameError::UnknownStream(b'H')));
        let mut decoder = FrameDecoder::default();
        decoder.push(&[1, 0, 0, 0, 0xff, 0, 0, 0]);
        assert_eq!(decoder.next_frame(), Err(FrameError::TooLarge(0xff00_0000)));
        let mut decoder = FrameDecoder::default();
        decoder.push(&[1, 0, 0]);
        assert_eq!(decoder.next_frame(), Ok(None));
        assert_eq!(decoder.finish(), Err(FrameError::Truncated));
    }
}
