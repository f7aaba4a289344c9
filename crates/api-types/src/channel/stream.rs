//! One stream of a channel, and its flow control.

use std::{
    io,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::{Mutex, Semaphore, mpsc},
    time::{sleep, timeout},
};

use super::{
    Channel,
    frame::{self, Frame, HEADER, MAX_PAYLOAD},
    lost,
};

/// The most data that is sent but not consumed. SSH's window is half of this.
const WINDOW: u32 = 4 << 20;
/// Each frame counts this much more than its payload, so that tiny frames cannot fill the memory.
const FRAME_COST: u32 = 64;
/// An idle stream keeps a buffer of this size.
const MIN_READ: usize = 16 << 10;
/// How long the remaining data of a broken connection may take.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

fn cost(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(WINDOW) + FRAME_COST
}

struct Windows {
    /// What this end may still send.
    credit: Semaphore,
    /// What the peer has sent, and [`Stream::receive`] has not returned yet.
    queued: AtomicU32,
}

/// Passes the peer's frames to a stream. It never waits.
pub(super) struct Inlet {
    frames: mpsc::UnboundedSender<Frame>,
    windows: Arc<Windows>,
}

impl Inlet {
    pub(super) fn deliver(&self, frame: Frame) -> io::Result<()> {
        let Windows { credit, queued } = &*self.windows;
        if frame.kind == frame::CREDIT {
            let amount = frame::number(&frame.payload)? as usize;
            if amount.saturating_add(credit.available_permits()) > WINDOW as usize {
                return Err(frame::invalid());
            }
            credit.add_permits(amount);
            return Ok(());
        }

        // The frames that accept and end a stream need no credit.
        if queued.fetch_add(cost(frame.payload.len()), Ordering::Relaxed) > WINDOW + 2 * FRAME_COST
        {
            return Err(frame::invalid());
        }
        let _ = self.frames.send(frame);
        Ok(())
    }
}

impl Drop for Inlet {
    fn drop(&mut self) {
        self.windows.credit.close();
    }
}

/// A byte stream whose directions end separately.
pub struct Stream {
    channel: Channel,
    id: u32,
    windows: Arc<Windows>,
    frames: Mutex<mpsc::UnboundedReceiver<Frame>>,
    /// The credit that the peer has not got back yet.
    consumed: AtomicU32,
}

impl Stream {
    pub(super) fn register(channel: &Channel, id: u32, limit: usize) -> io::Result<Self> {
        let mut streams = channel.0.streams.lock();
        if channel.is_closed() || streams.contains_key(&id) {
            return Err(lost());
        }
        if streams.len() >= limit {
            return Err(io::Error::other(format!(
                "{limit} connections are open already"
            )));
        }

        let (sender, frames) = mpsc::unbounded_channel();
        let windows = Arc::new(Windows {
            credit: Semaphore::new(WINDOW as usize),
            queued: AtomicU32::new(0),
        });
        streams.insert(
            id,
            Inlet {
                frames: sender,
                windows: windows.clone(),
            },
        );
        Ok(Self {
            channel: channel.clone(),
            id,
            windows,
            frames: Mutex::new(frames),
            consumed: AtomicU32::new(0),
        })
    }

    pub async fn accept(&self) -> io::Result<()> {
        self.channel.send(frame::ACCEPT, self.id, &[]).await
    }

    /// Waits until the peer accepts the stream. Fails with the peer's reason if it refuses.
    pub async fn accepted(&self) -> io::Result<()> {
        let is_accepted = self.next_frame().await?.kind == frame::ACCEPT;
        is_accepted.then_some(()).ok_or_else(frame::invalid)
    }

    /// Refuses or aborts the stream.
    pub async fn reset(&self, reason: &str) {
        // A closed channel has aborted its streams already.
        let _ = self
            .channel
            .send(frame::RESET, self.id, reason.as_bytes())
            .await;
    }

    /// Returns the next data, or `None` at its end. A lost connection is an error, never an end.
    pub fn receive(&self) -> BoxFuture<'_, io::Result<Option<Vec<u8>>>> {
        Box::pin(async move {
            if self.consumed.load(Ordering::Relaxed) >= WINDOW / 4 {
                let amount = self.consumed.swap(0, Ordering::Relaxed).to_be_bytes();
                // The data that has arrived stays readable after the channel has closed.
                let _ = self.channel.send(frame::CREDIT, self.id, &amount).await;
            }

            let frame = self.next_frame().await?;
            match frame.kind {
                frame::DATA => {
                    self.consumed
                        .fetch_add(cost(frame.payload.len()), Ordering::Relaxed);
                    Ok(Some(frame.payload))
                }
                frame::END => Ok(None),
                _ => Err(frame::invalid()),
            }
        })
    }

    /// Sends all of `source`, and then ends this direction.
    pub fn send_all<'a>(
        &'a self,
        mut source: &'a mut (dyn AsyncRead + Send + Unpin),
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let mut size = MIN_READ;
            loop {
                let mut bytes = Vec::with_capacity(HEADER + size);
                bytes.extend_from_slice(&[0; HEADER]);
                let length = AsyncReadExt::read_buf(&mut source, &mut bytes).await?;
                if length == 0 {
                    return self.channel.send(frame::END, self.id, &[]).await;
                }
                size = (4 * length).clamp(MIN_READ, MAX_PAYLOAD);

                let credit = self.windows.credit.acquire_many(cost(length)).await;
                credit.map_err(|_| lost())?.forget();
                bytes[..HEADER].copy_from_slice(&frame::header(frame::DATA, self.id, length));
                self.channel.send_encoded(bytes).await?;
            }
        })
    }

    /// Copies between the stream and `socket` until both directions have ended.
    pub fn relay(self, socket: TcpStream) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut guard = ResetOnDrop {
                socket,
                is_complete: false,
            };
            let abandoned = async {
                self.channel.closed().await;
                sleep(DRAIN_TIMEOUT).await;
            };
            let copied = tokio::select! {
                copied = self.copy(&mut guard.socket) => copied,
                () = abandoned => Err(lost()),
            };

            match copied {
                Ok(()) => guard.complete(),
                Err(error) => self.reset(&error.to_string()).await,
            }
        })
    }

    async fn copy(&self, socket: &mut TcpStream) -> io::Result<()> {
        socket.set_nodelay(true)?;
        let (mut reader, mut writer) = socket.split();
        let mut sending = self.send_all(&mut reader);
        // The outer error is the stream's, and the inner one is the socket's.
        let mut receiving = pin!(async {
            while let Some(data) = self.receive().await? {
                if let Err(error) = writer.write_all(&data).await {
                    return Ok(Err(error));
                }
            }
            io::Result::Ok(writer.shutdown().await)
        });

        let written = tokio::select! {
            sent = &mut sending => {
                sent?;
                return receiving.await?;
            }
            received = &mut receiving => received?,
        };
        if written.is_err() {
            // A server may answer and close without reading the whole request.
            let _ = timeout(DRAIN_TIMEOUT, sending).await;
            return written;
        }
        tokio::select! {
            sent = sending => sent,
            _aborted = self.next_frame() => Err(lost()),
        }
    }

    async fn next_frame(&self) -> io::Result<Frame> {
        let frame = self.frames.lock().await.recv().await.ok_or_else(lost)?;
        self.windows
            .queued
            .fetch_sub(cost(frame.payload.len()), Ordering::Relaxed);
        if frame.kind == frame::RESET {
            return Err(io::Error::other(
                String::from_utf8_lossy(&frame.payload).into_owned(),
            ));
        }
        Ok(frame)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.channel.0.streams.lock().remove(&self.id);
    }
}

/// Resets an unfinished connection, so that its peer does not take truncated data for complete.
struct ResetOnDrop {
    socket: TcpStream,
    is_complete: bool,
}

impl ResetOnDrop {
    fn complete(&mut self) {
        self.is_complete = true;
    }
}

impl Drop for ResetOnDrop {
    fn drop(&mut self) {
        if !self.is_complete {
            let _ = self.socket.set_zero_linger();
        }
    }
}
