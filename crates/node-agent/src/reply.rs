//! Answers a manager's request for a task's logs, the container API, a usage history, an image or a volume, on a new connection.

use std::{io, sync::Arc, time::Duration};

use futures_util::StreamExt;
use shoal_engine::{
    Engine,
    image::peer::{Access, PeerError, PeerServer},
    runtime::Stream as Output,
};
use shoal_transport::{
    dial::{DialError, Dialer},
    session::{self, SendError},
    stream::Stream,
};
use shoal_types::{
    TaskId,
    text::error_chain,
    wire::{self, History, ImageFetch, LogFrame, Open, Purpose, VolumeFrame},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time,
};
use tracing::debug;

use crate::{images::ClusterImages, router::Traffic, task::worker::WorkerContext};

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
    let engine = context.engine.clone();
    match open {
        Open::Logs { task, options } => {
            if let Err(error) = send_logs(&engine, &dialer, ticket, task, options).await {
                let error = error_chain(&error);
                debug!(task.id = %task, error, "failed to send task logs to the manager");
            }
        }
        Open::SearchLogs(query) => search_logs(&engine, &dialer, ticket, *query).await,
        Open::Image { image } => {
            if let Err(error) = send_image(&images, &dialer, ticket, &image).await {
                let error = error_chain(&error);
                debug!(image, error, "failed to send an image to the manager");
            }
        }
        Open::Volume(request) => match dial_back(&dialer, ticket).await {
            Ok(stream) => engine.serve_volume(request, stream).await,
            Err(error) => {
                let error = error_chain(&error);
                debug!(error, "failed to connect to the manager for a volume move");
            }
        },
        Open::Replica(request) => match dial_back(&dialer, ticket).await {
            Ok(stream) => engine.serve_replica(request, stream).await,
            Err(error) => debug!(%error, "failed to connect to the manager for a replication"),
        },
        Open::SnapshotTransfer(request) => match dial_back(&dialer, ticket).await {
            Ok(stream) => engine.serve_snapshot_transfer(request, stream).await,
            Err(error) => debug!(%error, "failed to connect to the manager for a restore"),
        },
        Open::Snapshot(request) => {
            let served = async {
                let stream = dial_back(&dialer, ticket).await?;
                Ok::<_, ReplyError>(engine.serve_snapshot(request, stream).await?)
            };
            if let Err(error) = Box::pin(served).await {
                let error = error_chain(&error);
                debug!(error, "failed to answer a snapshot request");
            }
        }
        Open::Backup(request) => {
            let served = async {
                let stream = dial_back(&dialer, ticket).await?;
                Ok::<_, ReplyError>(crate::backups::serve(context, *request, stream).await?)
            };
            if let Err(error) = Box::pin(served).await {
                let error = error_chain(&error);
                debug!(error, "failed to answer a backup request");
            }
        }
        Open::FetchImage(request) => {
            if let Err(error) = fetch_image(&context.images, &dialer, ticket, &request).await {
                let (image, error) = (request.image, error_chain(&error));
                debug!(image, error, "failed to report an image fetch");
            }
        }
        Open::History { containers, period } => {
            let history = engine.history(&containers, period);
            if let Err(error) = send_history(&dialer, ticket, &history).await {
                let error = error_chain(&error);
                debug!(error, "failed to send a usage history to the manager");
            }
        }
        Open::Traffic => {
            if let Err(error) = send_traffic(&dialer, ticket, &requests).await {
                let error = error_chain(&error);
                debug!(error, "failed to send the router's counters to the manager");
            }
        }
        Open::VolumeUsage(names) => {
            if let Err(error) = send_volume_usage(&engine, &dialer, ticket, names).await {
                let error = error_chain(&error);
                debug!(error, "failed to send volume sizes to the manager");
            }
        }
        Open::PurgeStack(request) => match dial_back(&dialer, ticket).await {
            Ok(stream) => Box::pin(crate::purge::serve(&context, &request, stream)).await,
            Err(error) => debug!(%error, "failed to connect to the manager for a stack's removal"),
        },
        Open::Observe(request) => match dial_back(&dialer, ticket).await {
            Ok(stream) => Box::pin(crate::observe::serve(&context, &request, stream)).await,
            Err(error) => debug!(%error, "failed to connect to the manager for a project's checks"),
        },
        Open::Capture(request) => match dial_back(&dialer, ticket).await {
            Ok(stream) => Box::pin(crate::backups::capture::serve(&engine, &request, stream)).await,
            Err(error) => debug!(%error, "failed to connect to the manager for a capture"),
        },
        Open::CopySizes(sources) => match dial_back(&dialer, ticket).await {
            Ok(stream) => crate::backups::capture::serve_sizes(&engine, sources, stream).await,
            Err(error) => debug!(%error, "failed to connect to the manager for a fork's size"),
        },
        Open::Recovery => match dial_back(&dialer, ticket).await {
            Ok(stream) => crate::recovery::serve(&context.engine, &context.images, stream).await,
            Err(error) => debug!(%error, "failed to connect to the manager for a backup"),
        },
        Open::Containers => match dial_back(&dialer, ticket).await {
            Ok(stream) => serve(stream),
            Err(error) => {
                let error = error_chain(&error);
                debug!(
                    error,
                    "failed to connect to the manager for a forwarded request"
                );
            }
        },
    }
}

/// Connects to the manager that issued `ticket`.
async fn dial_back(dialer: &Dialer, ticket: u64) -> Result<Stream, ReplyError> {
    let dial = dialer.dial_for(Purpose::Reply { ticket });
    let stream = time::timeout(DIAL_TIMEOUT, dial).await;
    Ok(stream.map_err(|_elapsed| ReplyError::Timeout)??)
}

async fn send_history(dialer: &Dialer, ticket: u64, history: &History) -> Result<(), ReplyError> {
    let stream = dial_back(dialer, ticket).await?;
    let (mut to_manager, mut from_manager) = session::open::<History, History, _>(stream);
    to_manager.send(history).await?;
    // Closing first could discard the answer.
    let _closed = time::timeout(DIAL_TIMEOUT, from_manager.receive()).await;
    Ok(())
}

async fn send_traffic(dialer: &Dialer, ticket: u64, requests: &Traffic) -> Result<(), ReplyError> {
    let stream = dial_back(dialer, ticket).await?;
    let (mut to_manager, mut from_manager) =
        session::open::<wire::TrafficTotals, wire::TrafficTotals, _>(stream);
    to_manager.send(&requests.totals().await).await?;
    // Closing first could discard the answer.
    let _closed = time::timeout(DIAL_TIMEOUT, from_manager.receive()).await;
    Ok(())
}

async fn send_volume_usage(
    engine: &Engine,
    dialer: &Dialer,
    ticket: u64,
    names: Vec<String>,
) -> Result<(), ReplyError> {
    type Sizes = std::collections::BTreeMap<String, wire::VolumeUsage>;

    // Measuring a large directory takes longer than the ticket is valid.
    let stream = dial_back(dialer, ticket).await?;
    let (mut to_manager, mut from_manager) = session::open::<Sizes, Sizes, _>(stream);

    let mut sizes = Sizes::new();
    for name in names {
        if let Ok(usage) = engine.volume_usage(&name).await {
            sizes.insert(name, usage);
        }
    }

    to_manager.send(&sizes).await?;
    // Closing first could discard the answer.
    let _closed = time::timeout(DIAL_TIMEOUT, from_manager.receive()).await;
    Ok(())
}

async fn send_image(
    images: &PeerServer,
    dialer: &Dialer,
    ticket: u64,
    image: &str,
) -> Result<(), ReplyError> {
    let stream = dial_back(dialer, ticket).await?;
    Ok(images
        .serve(image, Access::Stored, Box::new(stream))
        .await?)
}

/// Fetches an image for a volume move, and reports the result. The manager cancels the fetch by closing the stream.
async fn fetch_image(
    images: &ClusterImages,
    dialer: &Dialer,
    ticket: u64,
    request: &ImageFetch,
) -> Result<(), ReplyError> {
    let mut stream = dial_back(dialer, ticket).await?;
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
    let header = kind.header(message.len());
    let header = header.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))?;
    stream.write_u32(header).await?;
    stream.write_all(message.as_bytes()).await?;
    stream.flush().await?;
    // Closing first could discard the answer.
    let _closed = time::timeout(DIAL_TIMEOUT, stream.read_u8()).await;
    Ok(())
}

async fn search_logs(engine: &Engine, dialer: &Dialer, ticket: u64, query: wire::LogSearch) {
    let served = async {
        let stream = dial_back(dialer, ticket).await?;
        let (mut to_manager, mut from_manager) =
            session::open::<wire::SearchFrame, LogFrame, _>(stream);
        let mut frames = engine.task_logs().search(query);
        while let Some(frame) = frames.recv().await {
            to_manager.send(&frame).await?;
        }

        // Closing first could discard the answer, which a slow client reads much later.
        to_manager.close().await?;
        let _closed = time::timeout(Duration::from_hours(1), from_manager.receive()).await;
        Ok::<_, ReplyError>(())
    };
    if let Err(error) = Box::pin(served).await {
        debug!(error = error_chain(&error), "failed to answer a log search");
    }
}

async fn send_logs(
    engine: &Engine,
    dialer: &Dialer,
    ticket: u64,
    task: TaskId,
    options: wire::LogOptions,
) -> Result<(), ReplyError> {
    let stream = dial_back(dialer, ticket).await?;
    let (mut to_manager, mut from_manager) = session::open::<LogFrame, LogFrame, _>(stream);
    let container = task.container();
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
    let mut lines = engine.logs(container, options);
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
