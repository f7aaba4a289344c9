//! Opens volume streams to nodes, and relays frames between them.

use std::{
    io,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use shoal_transport::stream::Stream;
use shoal_types::{
    NodeId,
    wire::{Open, VolumeFrame, VolumeRequest},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter},
    time,
};

use crate::hub::Hub;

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
pub(super) struct Failure {
    pub(super) node: NodeId,
    pub(super) problem: Problem,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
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
pub(super) async fn copy(
    hub: &Hub,
    source: (NodeId, &VolumeRequest),
    target: (NodeId, &VolumeRequest),
) -> Result<usize, Failure> {
    let [send, receive] = [source.1, target.1].map(|request| Open::Volume(request.clone()));
    let (from, to) = tokio::try_join!(open(hub, source.0, &send), open(hub, target.0, &receive))?;
    join((source.0, from), (target.0, to)).await
}

/// Runs a request that involves only one node.
pub(super) async fn execute(hub: &Hub, node: NodeId, request: &Open) -> Result<(), Failure> {
    let stream = open(hub, node, request).await?;
    let bytes = AtomicUsize::new(0);
    let result = forward((node, stream), (node, tokio::io::sink()), &bytes);
    let result = time::timeout(IDLE_TIMEOUT, result).await;
    result.map_err(|_elapsed| at(node)(Problem::Idle))?
}

async fn open(hub: &Hub, node: NodeId, request: &Open) -> Result<Stream, Failure> {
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

async fn join(source: (NodeId, Stream), target: (NodeId, Stream)) -> Result<usize, Failure> {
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
    let mut buffer = vec![0; VolumeFrame::LIMIT];
    loop {
        if input.buffer().is_empty() {
            output.flush().await.map_err(at(to))?;
        }
        let header = input.read_u32().await.map_err(at(from))?;
        let frame = VolumeFrame::parse(header).ok_or(Problem::Invalid);
        let (kind, length) = frame.map_err(at(from))?;
        let payload = &mut buffer[..length];
        input.read_exact(payload).await.map_err(at(from))?;
        match kind {
            VolumeFrame::Data => {
                output.write_u32(header).await.map_err(at(to))?;
                output.write_all(payload).await.map_err(at(to))?;
                bytes.fetch_add(length, Ordering::Relaxed);
            }
            VolumeFrame::Done => return output.flush().await.map_err(at(to)),
            VolumeFrame::Failed => {
                let message = String::from_utf8_lossy(&payload[..length.min(MESSAGE_LIMIT)]);
                return Err(at(from)(Problem::Reported(message.into_owned())));
            }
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
