//! Several byte streams and control messages on one upgraded connection.
//!
//! Each stream has its own window, so a stalled one delays neither the others nor a signal. Both
//! ends send heartbeats, because no proxy in between reports a peer whose network has vanished.
//! Only one end of a channel opens streams.

mod frame;
mod stream;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader},
    sync::mpsc,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

pub use self::stream::Stream;
use self::{frame::Frame, stream::Inlet};

/// The value of the `Upgrade` header.
pub const PROTOCOL: &str = "shoal-channel";
/// The most streams that one end opens at a time.
const MAX_STREAMS: usize = 1024;
const MAX_MESSAGE: usize = 16 << 10;
const HEARTBEAT: Duration = Duration::from_secs(5);
/// The number of frames or events that wait for their consumer.
const QUEUE: usize = 4;

pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// A control message of a one-off command.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    Signal(String),
    /// The rows and columns of the terminal.
    Resize([u16; 2]),
    Exit {
        code: i32,
        error: String,
    },
}

pub enum Event {
    /// The peer has opened a stream to this port.
    Opened(Stream, u16),
    Message(Message),
}

/// The events of a channel. They end when the channel closes.
pub type Events = mpsc::Receiver<Event>;

/// One end of a channel. It closes when all of its clones and streams are dropped.
#[derive(Clone)]
pub struct Channel(Arc<Shared>);

struct Shared {
    outgoing: mpsc::Sender<Vec<u8>>,
    streams: Mutex<BTreeMap<u32, Inlet>>,
    next_id: AtomicU32,
    closed: CancellationToken,
}

impl Channel {
    pub fn start(transport: Box<dyn Transport>) -> (Self, Events) {
        let (outgoing, frames) = mpsc::channel(QUEUE);
        let (sender, events) = mpsc::channel(QUEUE);
        let shared = Arc::new(Shared {
            outgoing,
            streams: Mutex::default(),
            next_id: AtomicU32::new(0),
            closed: CancellationToken::new(),
        });

        let weak = Arc::downgrade(&shared);
        tokio::spawn(async move {
            let (reader, mut writer) = tokio::io::split(transport);
            let mut reader = BufReader::new(reader);
            let writing = async {
                // The peer's last frames may still arrive.
                let _ = write_frames(&mut writer, frames).await;
                tokio::time::sleep(2 * HEARTBEAT).await;
            };
            tokio::select! {
                _ended = read_frames(&mut reader, &weak, &sender) => {}
                () = writing => {}
            }

            if let Some(shared) = weak.upgrade() {
                shared.closed.cancel();
                shared.streams.lock().clear();
            }
        });
        (Self(shared), events)
    }

    /// Opens a stream, without waiting for the peer.
    pub async fn open(&self, port: u16) -> io::Result<Stream> {
        let id = self.0.next_id.fetch_add(1, Ordering::Relaxed);
        let stream = Stream::register(self, id, MAX_STREAMS)?;
        self.send(frame::OPEN, id, &u32::from(port).to_be_bytes())
            .await?;
        Ok(stream)
    }

    pub async fn send_message(&self, message: &Message) -> io::Result<()> {
        self.send(frame::MESSAGE, 0, &serde_json::to_vec(message)?)
            .await
    }

    pub async fn closed(&self) {
        self.0.closed.cancelled().await;
    }

    pub fn is_closed(&self) -> bool {
        self.0.closed.is_cancelled()
    }

    async fn send(&self, kind: u8, stream: u32, payload: &[u8]) -> io::Result<()> {
        let header = frame::header(kind, stream, payload.len());
        self.send_encoded([&header[..], payload].concat()).await
    }

    async fn send_encoded(&self, frame: Vec<u8>) -> io::Result<()> {
        self.0.outgoing.send(frame).await.map_err(|_| lost())
    }

    fn dispatch(&self, frame: Frame) -> io::Result<Option<Event>> {
        match frame.kind {
            frame::PING => Ok(None),
            frame::OPEN => {
                let port =
                    u16::try_from(frame::number(&frame.payload)?).map_err(|_| frame::invalid())?;
                // This end may still be closing streams that the peer no longer counts.
                let stream = Stream::register(self, frame.stream, 2 * MAX_STREAMS)?;
                Ok(Some(Event::Opened(stream, port)))
            }
            frame::MESSAGE if frame.payload.len() <= MAX_MESSAGE => Ok(Some(Event::Message(
                serde_json::from_slice(&frame.payload)?,
            ))),
            frame::ACCEPT..=frame::RESET => {
                if let Some(inlet) = self.0.streams.lock().get(&frame.stream) {
                    inlet.deliver(frame)?;
                }
                Ok(None)
            }
            _ => Err(frame::invalid()),
        }
    }
}

async fn read_frames(
    reader: frame::Reader<'_>,
    shared: &Weak<Shared>,
    events: &mpsc::Sender<Event>,
) -> io::Result<()> {
    loop {
        let frame = frame::read(reader).await?;
        let Some(channel) = shared.upgrade().map(Channel) else {
            continue;
        };
        if let Some(event) = channel.dispatch(frame)? {
            // An end that expects no events has dropped their receiver.
            let _ = events.send(event).await;
        }
    }
}

async fn write_frames(
    writer: &mut (dyn AsyncWrite + Send + Unpin),
    mut frames: mpsc::Receiver<Vec<u8>>,
) -> io::Result<()> {
    loop {
        match timeout(HEARTBEAT, frames.recv()).await {
            Ok(Some(frame)) => writer.write_all(&frame).await?,
            Ok(None) => return writer.shutdown().await,
            Err(_idle) => writer.write_all(&frame::header(frame::PING, 0, 0)).await?,
        }
        writer.flush().await?;
    }
}

fn lost() -> io::Error {
    io::Error::new(
        io::ErrorKind::ConnectionAborted,
        "lost the connection to the container",
    )
}
