//! Copies bytes between the standard streams of this process and those of a container.

use std::io::{self, IsTerminal};

use futures_util::{FutureExt as _, TryStreamExt};
use shoal_api_types::{
    DetachKeys,
    client::{ByteStream, Call, Client, Hijacked, HijackedReader, HijackedWriter},
    wire::LogStream,
};
use tokio::{
    fs::File,
    io::{AsyncReadExt, AsyncWriteExt},
    sync::mpsc,
};

use super::{
    signals::{Signals, ended_by},
    terminal::RawMode,
};
use crate::{
    error::{CliError, Result},
    platform::{self, duplicate},
};

/// The size of the read buffer.
const BUFFER_SIZE: usize = 128 << 10;

/// Which streams are connected.
#[derive(Debug, Clone)]
pub(super) struct Relay {
    pub(super) input: bool,
    pub(super) stdout: bool,
    pub(super) stderr: bool,
    /// The container has a terminal, so its output is not multiplexed and the detach keys work.
    pub(super) terminal: bool,
    /// The detach keys in Docker's format, or empty for the default.
    pub(super) keys: String,
    /// Signals are forwarded to the container instead of ending this process.
    pub(super) forwards_signals: bool,
}

/// Why the relay ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Closed,
    /// The user typed the detach keys.
    Detached,
}

impl Relay {
    pub(super) fn has_output(&self) -> bool {
        self.stdout || self.stderr
    }

    /// Returns the call that attaches to these streams of a container.
    pub(super) fn attach(&self, api: &Client, id: &str) -> Call<Hijacked> {
        api.attach_container(id)
            .query("detachKeys", &self.keys)
            .flag("stderr", self.stderr)
            .flag("stdin", self.input)
            .flag("stdout", self.stdout)
    }

    pub(super) async fn run(&self, connection: Hijacked) -> Result<End> {
        let (reader, writer) = connection.split();
        let is_raw = self.terminal && self.input && io::stdin().is_terminal();
        let _raw = is_raw.then(RawMode::begin).transpose()?;
        // The default action of these signals would leave the terminal in raw mode.
        let fatal = platform::FATAL_SIGNALS;
        let is_fatal = is_raw && !self.forwards_signals;
        let mut signals = Signals::catch(if is_fatal { fatal } else { &[] });
        let bytes = async {
            let mut outgoing = std::pin::pin!(self.write_output(reader));
            let input = tokio::select! {
                end = &mut outgoing => return end.map(|()| End::Closed),
                end = self.read_input(writer) => end,
            };
            if input == End::Closed && self.has_output() {
                outgoing.await?;
            }
            Ok(input)
        };
        tokio::select! {
            end = bytes => end,
            signal = signals.next() => Err(ended_by(signal)),
        }
    }

    async fn read_input(&self, mut writer: HijackedWriter) -> End {
        if self.input
            && let Ok(stdin) = duplicate(io::stdin())
        {
            let keys = DetachKeys::parse(&self.keys).or_else(|| DetachKeys::parse(""));
            let keys = keys.filter(|_| self.terminal);
            let (mut stdin, mut buffer, mut matched) = (stdin, vec![0; BUFFER_SIZE], 0);
            while let Ok(count @ 1..) = stdin.read(&mut buffer).await {
                let typed = &buffer[..count];
                // The daemon gets the detach keys too. It removes them from the input and reports the event.
                let written = writer.write_all(typed).await;
                let keys = keys.as_ref();
                if keys.is_some_and(|keys| keys.filter(typed, &mut matched).1) {
                    let _ = writer.flush().await;
                    return End::Detached;
                }
                if written.is_err() {
                    break;
                }
            }
        }
        // The program sees the end of its input, and can continue to write.
        let _ = writer.shutdown().await;
        End::Closed
    }

    async fn write_output(&self, mut reader: HijackedReader) -> Result {
        let mut output = Output::new(!self.terminal)?;
        let mut buffer = vec![0; BUFFER_SIZE];
        loop {
            let count = reader.read(&mut buffer).await;
            // This is how TLS reports a connection that was closed without notice.
            if count
                .as_ref()
                .is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof)
            {
                output.flush().await?;
                return Err(CliError::message(
                    "the daemon closed the connection to the container. If you use a token, it may have expired or been revoked",
                ));
            }
            match count.map_err(CliError::file("connection to the container"))? {
                0 => return output.flush().await,
                count => output.pass(&buffer[..count]).await?,
            }
        }
    }
}

/// Writes a container's output to the standard streams.
pub(crate) struct Output {
    out: File,
    error: File,
    /// `None` for the output of a terminal, which has no frames.
    frames: Option<Frames>,
    last: LogStream,
    pending: Vec<u8>,
}

impl Output {
    /// Writes a whole response body.
    pub(super) async fn copy(mut self, mut body: ByteStream) -> Result {
        const BATCH: usize = 256;

        // An archive has large chunks, and reading ahead would only take memory.
        if self.frames.is_none() {
            while let Some(chunk) = body.try_next().await? {
                self.pass(&chunk).await?;
            }
            return self.flush().await;
        }

        // A log has a chunk for each line. Those that arrive during one write share the next one.
        let (sender, mut receiver) = mpsc::channel(BATCH);
        let read = async move {
            while let Some(chunk) = body.try_next().await? {
                if sender.send(chunk).await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        let write = async move {
            let mut chunks = Vec::new();
            while receiver.recv_many(&mut chunks, BATCH).await > 0 {
                self.pass(&chunks.concat()).await?;
                chunks.clear();
            }
            self.flush().await
        };
        // What has arrived before an error is still written.
        tokio::try_join!(read.map(Ok), write)?.0
    }

    pub(crate) fn new(is_framed: bool) -> Result<Self> {
        Ok(Self {
            out: duplicate(io::stdout()).map_err(CliError::Output)?,
            error: duplicate(io::stderr()).map_err(CliError::Output)?,
            frames: is_framed.then(Frames::default),
            last: LogStream::Stdout,
            pending: Vec::new(),
        })
    }

    /// Writes a chunk, which may end in the middle of a frame.
    pub(crate) async fn pass(&mut self, mut bytes: &[u8]) -> Result {
        let Some(mut frames) = self.frames.take() else {
            return self.out.write_all(bytes).await.map_err(CliError::Output);
        };
        // Short frames are combined into one write.
        while let Some((stream, piece)) = frames.next(&mut bytes)? {
            if stream != self.last {
                self.write_pending().await?;
                self.flush().await?;
                self.last = stream;
            }
            self.pending.extend_from_slice(piece);
        }
        self.frames = Some(frames);
        self.write_pending().await
    }

    async fn write_pending(&mut self) -> Result {
        let written = match self.last {
            LogStream::Stdin | LogStream::Stdout => self.out.write_all(&self.pending).await,
            LogStream::Stderr => self.error.write_all(&self.pending).await,
            LogStream::System => {
                let text = String::from_utf8_lossy(&self.pending);
                let message = format!("error from daemon in stream: {}", text.trim_end());
                return Err(CliError::message(message));
            }
        };
        self.pending.clear();
        written.map_err(CliError::Output)
    }

    /// Waits for the last write, whose error is only reported now.
    pub(crate) async fn flush(&mut self) -> Result {
        let flushed = match self.last {
            LogStream::Stderr => self.error.flush().await,
            _ => self.out.flush().await,
        };
        flushed.map_err(CliError::Output)
    }
}

/// Extracts the payloads of multiplexed output without waiting for complete frames.
#[derive(Debug, Default)]
struct Frames {
    header: Vec<u8>,
    /// The stream of the current frame, and the number of bytes that remain.
    current: Option<(LogStream, usize)>,
}

impl Frames {
    const HEADER: usize = 8;

    /// Takes the next part of a payload from `bytes`. Returns `None` if more input is needed.
    fn next<'a>(&mut self, bytes: &mut &'a [u8]) -> Result<Option<(LogStream, &'a [u8])>> {
        while !bytes.is_empty() {
            if let Some((stream, left)) = self.current.filter(|(_, left)| *left > 0) {
                let (piece, rest) = bytes.split_at(left.min(bytes.len()));
                *bytes = rest;
                self.current = Some((stream, left - piece.len()));
                return Ok(Some((stream, piece)));
            }
            let missing = Self::HEADER - self.header.len();
            let (piece, rest) = bytes.split_at(missing.min(bytes.len()));
            *bytes = rest;
            self.header.extend_from_slice(piece);
            if let [stream, _, _, _, length @ ..] = self.header.as_slice()
                && let Ok(length) = <[u8; 4]>::try_from(length)
            {
                let stream = match stream {
                    0 => LogStream::Stdin,
                    1 => LogStream::Stdout,
                    2 => LogStream::Stderr,
                    3 => LogStream::System,
                    other => {
                        let message = format!("unrecognized input header: {other}");
                        return Err(CliError::Message(message));
                    }
                };
                self.current = Some((stream, u32::from_be_bytes(length) as usize));
                self.header.clear();
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use shoal_api_types::wire::LogFrame;

    use super::*;

    #[test]
    fn payloads_are_whole_wherever_the_stream_is_cut() {
        let frame = |stream, text: &'static str| {
            let payload = text.as_bytes().into();
            LogFrame { stream, payload }.encode()
        };
        let bytes = [
            frame(LogStream::Stdout, "one\n"),
            frame(LogStream::Stdout, ""),
            frame(LogStream::Stderr, "two"),
        ]
        .concat();
        for size in 1..bytes.len() {
            let (mut frames, mut out, mut error) = (Frames::default(), Vec::new(), Vec::new());
            for mut cut in bytes.chunks(size) {
                while let Some((stream, piece)) = frames.next(&mut cut).unwrap() {
                    match stream {
                        LogStream::Stdout => out.extend_from_slice(piece),
                        _ => error.extend_from_slice(piece),
                    }
                }
            }
            assert_eq!(
                (out.as_slice(), error.as_slice()),
                (&b"one\n"[..], &b"two"[..])
            );
        }
        assert!(Frames::default().next(&mut &b"HTTP/1.1"[..]).is_err());
    }
}
