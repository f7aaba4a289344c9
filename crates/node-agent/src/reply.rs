//! Answers a manager's request for a task's logs, the container API, a usage history, an image or a volume, on a new connection.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use futures_util::StreamExt;
use shoal_engine::{
    Engine,
    image::peer::{Access, PeerError, PeerServer},
    runtime::Stream as Output,
    volumes::write_frame,
};
use shoal_transport::{
    dial::{DialError, Dialer},
    session::{self, SendError},
    stream::Stream,
};
use shoal_types::{
    TaskId,
    text::error_chain,
    wire::{self, ImageFetch, LogFrame, Open, Purpose, VolumeFrame},
};
use tokio::{io::AsyncReadExt as _, time};
use tracing::debug;

use crate::{
    backups::{self, capture},
    images::ClusterImages,
    measure, observe, purge, recovery,
    router::Traffic,
    task::worker::WorkerContext,
    task_logs::task_logs,
};

/// How long the manager waits for the connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum ReplyError {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("timed out connecting to a manager")]
    Timeout,
    #[error(transparent)]
    Send(#[from] SendError),
    #[error(transparent)]
    Image(#[from] PeerError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Serves API requests on a stream, in the background.
pub type Serve = Arc<dyn Fn(Stream) + Send + Sync>;

/// Connects to the manager that issued `ticket`, and serves `open`. There is no retry: a manager that still needs the
/// stream requests it again.
pub(crate) async fn answer(
    requests: Traffic,
    images: PeerServer,
    context: Arc<WorkerContext>,
    dialer: Dialer,
    serve: Serve,
    ticket: u64,
    open: Open,
) {
    let request = describe(&open);
    let served = async {
        // The connection comes first, because the work may take longer than the ticket is valid.
        let stream = dial_back(&dialer, ticket).await?;
        Box::pin(respond(&requests, &images, &context, serve, open, stream)).await
    };
    if let Err(error) = served.await {
        let error = error_chain(&error);
        debug!(request, error, "failed to answer a manager's request");
    }
}

/// Names a request for the log. Its `Debug` form is not suitable, because it may contain credentials.
fn describe(open: &Open) -> String {
    let name = match open {
        Open::Logs { task, .. } => return format!("logs of task {task}"),
        Open::Image { image } => return format!("image {image}"),
        Open::FetchImage(request) => return format!("fetch of image {}", request.image),
        Open::SearchLogs(_) | Open::SearchLogsAround(..) => "log search",
        Open::Measure(_) => "measurements",
        Open::Volume(_) => "volume move",
        Open::Replica(_) => "replication",
        Open::SnapshotTransfer(_) => "restore",
        Open::Snapshot(_) => "snapshot",
        Open::Backup(_) => "backup",
        Open::History { .. } => "usage history",
        Open::Traffic => "router's counters",
        Open::VolumeUsage(_) => "volume sizes",
        Open::PurgeStack(_) => "stack's removal",
        Open::Observe(_) => "project's checks",
        Open::Capture(_) => "capture",
        Open::CopySizes(_) => "fork's size",
        Open::Recovery => "cluster backup",
        Open::Containers => "container API",
    };
    name.to_owned()
}

async fn respond(
    requests: &Traffic,
    images: &PeerServer,
    context: &Arc<WorkerContext>,
    serve: Serve,
    open: Open,
    stream: Stream,
) -> Result<(), ReplyError> {
    let engine = &context.engine;
    match open {
        Open::Logs { task, options } => send_logs(context, stream, task, options).await?,
        Open::SearchLogs(query) => Box::pin(search_logs(engine, stream, *query)).await?,
        Open::SearchLogsAround(query, context) => {
            let query = wire::LogSearch { context, ..*query };
            Box::pin(search_logs(engine, stream, query)).await?;
        }
        Open::Measure(question) => {
            let answer = Box::pin(measure::answer(context, requests, &question)).await;
            send_answer(stream, &answer.map_err(|error| error_chain(&error))).await?;
        }
        Open::Image { image } => {
            images
                .serve(&image, Access::Stored, Box::new(stream))
                .await?;
        }
        Open::Volume(request) => engine.serve_volume(request, stream).await,
        Open::Replica(request) => engine.serve_replica(request, stream).await,
        Open::SnapshotTransfer(request) => engine.serve_snapshot_transfer(request, stream).await,
        Open::Snapshot(request) => Box::pin(engine.serve_snapshot(request, stream)).await?,
        Open::Backup(request) => {
            Box::pin(backups::serve(context.clone(), *request, stream)).await?;
        }
        Open::FetchImage(request) => fetch_image(&context.images, stream, &request).await?,
        Open::History { containers, period } => {
            send_answer(stream, &engine.history(&containers, period)).await?;
        }
        Open::Traffic => send_answer(stream, &requests.totals().await).await?,
        Open::VolumeUsage(names) => send_answer(stream, &volume_usage(engine, names).await).await?,
        Open::PurgeStack(request) => Box::pin(purge::serve(context, &request, stream)).await,
        Open::Observe(request) => {
            let found = Box::pin(observe::report(context, &request)).await;
            send_answer(stream, &found).await?;
        }
        Open::Capture(request) => Box::pin(capture::serve(engine, &request, stream)).await,
        Open::CopySizes(sources) => {
            send_answer(stream, &capture::sizes(engine, sources).await?).await?;
        }
        Open::Recovery => recovery::serve(engine, &context.images, stream).await,
        Open::Containers => serve(stream),
    }
    Ok(())
}

/// Connects to the manager that issued `ticket`.
async fn dial_back(dialer: &Dialer, ticket: u64) -> Result<Stream, ReplyError> {
    let dial = dialer.dial_for(Purpose::Reply { ticket });
    let stream = time::timeout(DIAL_TIMEOUT, dial).await;
    Ok(stream.map_err(|_elapsed| ReplyError::Timeout)??)
}

/// Sends the only message of a reply, and waits for the manager to close the stream.
async fn send_answer<T: serde::Serialize>(stream: Stream, answer: &T) -> Result<(), SendError> {
    let (mut to_manager, mut from_manager) = session::open::<T, (), _>(stream);
    to_manager.send(answer).await?;
    // Closing first could discard the answer.
    let _closed = time::timeout(DIAL_TIMEOUT, from_manager.receive()).await;
    Ok(())
}

async fn volume_usage(engine: &Engine, names: Vec<String>) -> BTreeMap<String, wire::VolumeUsage> {
    let mut sizes = BTreeMap::new();
    for name in names {
        if let Ok(usage) = engine.volume_usage(&name).await {
            sizes.insert(name, usage);
        }
    }
    sizes
}

/// Fetches an image for a volume move, and reports the result. The manager cancels the fetch by closing the stream.
async fn fetch_image(
    images: &ClusterImages,
    mut stream: Stream,
    request: &ImageFetch,
) -> Result<(), ReplyError> {
    let fetched = tokio::select! {
        fetched = images.prefetch(request) => fetched,
        _closed = stream.read_u8() => return Ok(()),
    };
    let (kind, message) = match fetched {
        Ok(()) => (VolumeFrame::Done, String::new()),
        Err(error) => {
            let (image, error) = (&request.image, error_chain(&error));
            let message = format!("failed to fetch image {image}: {error}");
            (VolumeFrame::Failed, message)
        }
    };
    write_frame(&mut stream, kind, message.as_bytes()).await?;
    // Closing first could discard the answer.
    let _closed = time::timeout(DIAL_TIMEOUT, stream.read_u8()).await;
    Ok(())
}

async fn search_logs(
    engine: &Engine,
    stream: Stream,
    query: wire::LogSearch,
) -> Result<(), ReplyError> {
    let (mut to_manager, mut from_manager) =
        session::open::<wire::SearchFrame, LogFrame, _>(stream);
    let mut frames = engine.task_logs().search(query);
    while let Some(frame) = frames.recv().await {
        to_manager.send(&frame).await?;
    }

    // Closing first could discard the answer, which a slow client reads much later.
    to_manager.close().await?;
    let _closed = time::timeout(Duration::from_hours(1), from_manager.receive()).await;
    Ok(())
}

async fn send_logs(
    context: &WorkerContext,
    stream: Stream,
    task: TaskId,
    options: wire::LogOptions,
) -> Result<(), ReplyError> {
    let (mut to_manager, mut from_manager) = session::open::<LogFrame, LogFrame, _>(stream);
    let (engine, container) = (&context.engine, task.container());
    let failed = |error: &dyn std::error::Error| LogFrame::Failed {
        reason: error_chain(error),
    };
    match engine.has_logs(container).await {
        Ok(false) => return Ok(to_manager.close().await?),
        Ok(true) => {}
        Err(error) => {
            to_manager.send(&failed(&error)).await?;
            return Ok(to_manager.close().await?);
        }
    }
    let set = context.assignments.borrow().clone().unwrap_or_default();
    let mut lines = task_logs(engine, &set, task, options);
    loop {
        let line = tokio::select! {
            line = lines.next() => line,
            // The manager sends nothing, so this only detects that it closed the stream.
            _gone = from_manager.receive() => return Ok(()),
        };
        match line {
            None => break,
            Some(Ok(line)) => {
                let record = LogFrame::Record {
                    at: line.at,
                    stderr: line.stream == Output::Stderr,
                    bytes: line.bytes.into(),
                };
                to_manager.send(&record).await?;
            }
            Some(Err(error)) => {
                to_manager.send(&failed(&error)).await?;
                break;
            }
        }
    }
    Ok(to_manager.close().await?)
}
