//! Opens volume streams to nodes, and relays frames between them.

use std::{
    io,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use serde::de::DeserializeOwned;
use shoal_raft_store::State;
use shoal_transport::stream::Stream;
use shoal_types::{
    NodeId,
    wire::{Open, VolumeFrame},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter},
    time,
};

use crate::{error_chain, hub::Hub};

/// The time that a node has to open a stream. After an election, it must first find the new leader.
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
const OPEN_RETRY: Duration = Duration::from_millis(100);
/// A request fails if no frame arrives for this long. Flushing a large volume to a slow disk takes minutes.
const IDLE_TIMEOUT: Duration = Duration::from_mins(10);
const BUFFER_SIZE: usize = 64 << 10;
/// The maximum length of a node's error message, which is stored in the state.
const MESSAGE_LIMIT: usize = 1024;

/// A failed request, and the node at which it failed.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) node: NodeId,
    pub(crate) problem: Problem,
}

impl Failure {
    /// Returns a message that names the node.
    pub(crate) fn describe(&self, state: &State) -> String {
        let node = state.node(&self.node).map_or_else(
            || self.node.to_string(),
            |node| node.description.hostname.clone(),
        );
        format!("node {node}: {}", error_chain(&self.problem))
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Problem {
    #[error("timed out waiting for the node to connect")]
    Unreachable,
    #[error("the transfer made no progress for {} minutes", IDLE_TIMEOUT.as_secs() / 60)]
    Idle,
    #[error("the connection failed")]
    Connection(#[from] io::Error),
    #[error("the node sent an invalid frame")]
    Invalid,
    #[error("{0}")]
    Reported(String),
}

fn at<P: Into<Problem>>(node: NodeId) -> impl FnOnce(P) -> Failure {
    move |problem| Failure {
        node,
        problem: problem.into(),
    }
}

/// Runs one pass from `source` to `target`, and returns the number of bytes relayed. Only the target can report success.
pub(crate) async fn copy(
    hub: &Hub,
    source: (NodeId, &Open),
    target: (NodeId, &Open),
) -> Result<usize, Failure> {
    let (from, to) =
        tokio::try_join!(open(hub, source.0, source.1), open(hub, target.0, target.1))?;
    join((source.0, from), (target.0, to)).await
}

/// Runs a request that involves only one node.
pub(crate) async fn execute(hub: &Hub, node: NodeId, request: &Open) -> Result<(), Failure> {
    let stream = open(hub, node, request).await?;
    let bytes = AtomicUsize::new(0);
    let result = forward((node, stream), (node, tokio::io::sink()), &bytes);
    let result = time::timeout(IDLE_TIMEOUT, result).await;
    result.map_err(|_elapsed| at(node)(Problem::Idle))?
}

/// Like [`execute`], for a request whose data frames are JSON. Each frame restarts the timeout.
pub(crate) async fn events<T: DeserializeOwned>(
    hub: &Hub,
    node: NodeId,
    request: &Open,
    mut on_event: impl FnMut(T),
) -> Result<(), Failure> {
    let mut stream = open(hub, node, request).await?;
    let mut payload = Vec::new();

    loop {
        let read = time::timeout(IDLE_TIMEOUT, read_data(&mut stream, &mut payload)).await;
        let header = read.unwrap_or(Err(Problem::Idle)).map_err(at(node))?;
        if header.is_none() {
            return Ok(());
        }

        let event = serde_json::from_slice(&payload);
        on_event(event.map_err(|_invalid| at(node)(Problem::Invalid))?);
    }
}

pub(crate) async fn open(hub: &Hub, node: NodeId, request: &Open) -> Result<Stream, Failure> {
    let opened = async {
        loop {
            if let Some(stream) = hub.open_stream(node, request.clone()).await {
                return stream;
            }
            time::sleep(OPEN_RETRY).await;
        }
    };
    let opened = time::timeout(OPEN_TIMEOUT, opened).await;
    opened.map_err(|_elapsed| at(node)(Problem::Unreachable))
}

pub(crate) async fn join(
    source: (NodeId, Stream),
    target: (NodeId, Stream),
) -> Result<usize, Failure> {
    let (from_source, to_source) = tokio::io::split(source.1);
    let (from_target, to_target) = tokio::io::split(target.1);
    let (source, target, bytes) = (source.0, target.0, AtomicUsize::new(0));
    let idle = async {
        loop {
            let before = bytes.load(Ordering::Relaxed);
            time::sleep(IDLE_TIMEOUT).await;
            if bytes.load(Ordering::Relaxed) == before {
                return;
            }
        }
    };
    tokio::select! {
        Err(failure) = forward((source, from_source), (target, to_target), &bytes) => Err(failure),
        result = forward((target, from_target), (source, to_source), &bytes) => {
            result.map(|()| bytes.load(Ordering::Relaxed))
        }
        () = idle => Err(at(target)(Problem::Idle)),
    }
}

/// Forwards data frames until the node `from` reports its result. Adds their lengths to `bytes`.
async fn forward(
    (from, input): (NodeId, impl AsyncRead + Unpin),
    (to, output): (NodeId, impl AsyncWrite + Unpin),
    bytes: &AtomicUsize,
) -> Result<(), Failure> {
    let mut input = BufReader::with_capacity(BUFFER_SIZE, input);
    let mut output = BufWriter::with_capacity(BUFFER_SIZE, output);
    let mut payload = Vec::new();
    loop {
        if input.buffer().is_empty() {
            output.flush().await.map_err(at(to))?;
        }
        let read = read_data(&mut input, &mut payload).await;
        let Some(header) = read.map_err(at(from))? else {
            return output.flush().await.map_err(at(to));
        };

        output.write_u32(header).await.map_err(at(to))?;
        output.write_all(&payload).await.map_err(at(to))?;
        bytes.fetch_add(payload.len(), Ordering::Relaxed);
    }
}

/// Reads the next data frame, and returns its header. Returns `None` if the node reports success.
async fn read_data(
    input: &mut (impl AsyncRead + Unpin),
    payload: &mut Vec<u8>,
) -> Result<Option<u32>, Problem> {
    let header = input.read_u32().await?;
    let (kind, length) = VolumeFrame::parse(header).ok_or(Problem::Invalid)?;
    // Unlike `resize`, this does not fill a block with zeros first.
    payload.clear();
    payload.reserve(length);
    let mut frame = input.take(length as u64);
    while payload.len() < length {
        if frame.read_buf(payload).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
    }

    match kind {
        VolumeFrame::Data => Ok(Some(header)),
        VolumeFrame::Done => Ok(None),
        VolumeFrame::Failed => {
            let message = String::from_utf8_lossy(&payload[..length.min(MESSAGE_LIMIT)]);
            Err(Problem::Reported(message.into_owned()))
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_transport::session::local_stream;

    use super::*;
    use crate::testing::node_id;

    /// Joins two nodes that send the given frames and keep their streams open.
    async fn joined(frames: [&[(VolumeFrame, &str)]; 2]) -> Result<usize, Failure> {
        let ((source, mut node1), (target, mut node2)) = (local_stream(), local_stream());
        for (node, frames) in [&mut node1, &mut node2].into_iter().zip(frames) {
            for (kind, payload) in frames {
                let header = kind.header(payload.len()).unwrap();
                node.write_u32(header).await.unwrap();
                node.write_all(payload.as_bytes()).await.unwrap();
            }
        }
        let (source, target): (Stream, Stream) = (Box::new(source), Box::new(target));
        join((node_id(1), source), (node_id(2), target)).await
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_target_can_report_success() {
        let done = [(VolumeFrame::Data, "data"), (VolumeFrame::Done, "")];
        assert_eq!(joined([&[], &done]).await.unwrap(), 4);
        let failure = joined([&done, &[]]).await.unwrap_err();
        assert!(matches!(failure.problem, Problem::Idle));
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_names_its_node() {
        let failed = [(VolumeFrame::Failed, "disk full")];
        let failure = joined([&failed, &[]]).await.unwrap_err();
        assert_eq!(failure.node, node_id(1));
        assert_eq!(failure.problem.to_string(), "disk full");
    }
}
