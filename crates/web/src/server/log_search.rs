//! Searches the logs of a stack or a service, for a view or a download.

use std::{convert::Infallible, future::pending, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use http::{StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use shoal_api_types::{
    client::{Client, LogSearch},
    wire::{LogEntry, Overview},
};
use shoal_types::text::without_colors;
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc},
    time::sleep,
};

use super::{
    load::{ApiError, call},
    logs::{BACKLOG, BATCH_TIME, MAX_BATCH, Update, shortened},
    response::{self, Response},
    sessions::Session,
};
use crate::{location::Location, log_filter, views::LogLine};

const RETRY: Duration = Duration::from_secs(5);
const TEXT: &str = "text/plain; charset=utf-8";

pub(super) fn request(location: &Location, overview: &Overview) -> Result<LogSearch, String> {
    let service = overview.services.first().map_or("", |service| &service.id);
    log_filter::search(
        location,
        service,
        overview.now.to_jiff().unwrap_or_default(),
    )
}

/// Sends the newest matching lines, and then new ones. It starts again if the stream breaks.
pub(super) async fn follow(
    api: &Client,
    search: Result<LogSearch, String>,
    out: mpsc::Sender<Update>,
) -> Infallible {
    // The receiver lives as long as this future.
    let _ = out.send(Update::Clear).await;
    let mut search = match search {
        Ok(search) => search,
        Err(reason) => {
            let _ = out.send(Update::Failed(reason)).await;
            return pending().await;
        }
    };
    (search.tail, search.follow) = (Some(BACKLOG as u64), search.until.is_empty());

    while let Err(error) = read(api, &search, &out).await {
        let status = error.status().as_u16();
        let _ = out
            .send(Update::Failed(format!("Failed to read the logs: {error}")))
            .await;
        if status == 400 {
            break;
        }
        sleep(RETRY).await;
    }
    pending().await
}

async fn read(
    api: &Client,
    search: &LogSearch,
    out: &mpsc::Sender<Update>,
) -> Result<(), ApiError> {
    // A search of large logs takes longer than other calls.
    let mut entries = api.search_logs(search).await?.fuse();
    let _ = out.send(Update::Clear).await;

    let mut is_complete = false;
    while let Some(first) = entries.next().await {
        let rest = entries.by_ref().take(MAX_BATCH - 1);
        let rest: Vec<_> = rest.take_until(sleep(BATCH_TIME)).collect().await;

        let mut lines = Vec::new();
        for entry in [first].into_iter().chain(rest) {
            let entry = entry?;
            if entry.caught_up {
                is_complete = true;
            } else if entry.error.is_empty() {
                lines.push(LogLine {
                    time: entry.time.parse().unwrap_or_default(),
                    task: task_name(&entry),
                    stderr: entry.stderr,
                    text: shortened(&without_colors(&entry.text)),
                });
            } else {
                let _ = out.send(Update::Failed(entry.error)).await;
            }
        }
        let is_full = lines.len() == MAX_BATCH;
        let _ = out.send(Update::Lines(lines)).await;
        if is_full {
            sleep(BATCH_TIME).await;
        }
    }

    if is_complete && !search.follow {
        Ok(())
    } else {
        Err(ApiError::Closed)
    }
}

fn task_name(entry: &LogEntry) -> String {
    match entry.replica {
        0 => format!("{}.{}", entry.service, entry.node),
        replica => format!("{}.{replica}", entry.service),
    }
}

/// Streams all matching lines as a file. The file says so if lines are missing.
pub(super) async fn download(
    api: &Client,
    location: &Location,
    session: Arc<Session>,
    permit: OwnedSemaphorePermit,
) -> Result<Response, ApiError> {
    let overview = call(api.overview(&location.overview_query())).await?;
    let entries = match request(location, &overview) {
        Ok(search) => api.search_logs(&search).await?,
        Err(reason) => return Ok(response::full(StatusCode::BAD_REQUEST, TEXT, reason.into())),
    };

    let entries = entries.take_until(async move {
        session.ended().await;
        drop(permit);
    });
    let lines = stream::unfold(Some(entries.boxed()), |entries| async move {
        let mut entries = entries?;
        match entries.next().await {
            Some(Ok(entry)) if entry.caught_up => None,
            Some(Ok(entry)) => Some((file_line(&entry), Some(entries))),
            _ => Some((
                "INCOMPLETE: the download was interrupted\n".to_owned(),
                None,
            )),
        }
    });
    let frames = lines
        .ready_chunks(MAX_BATCH)
        .map(|lines| Ok(http_body::Frame::data(bytes::Bytes::from(lines.concat()))));

    let name = location
        .name
        .replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_");
    let file = response::new(StatusCode::OK, TEXT, StreamBody::new(frames).boxed_unsync());
    Ok(response::with(
        file,
        header::CONTENT_DISPOSITION,
        &format!("attachment; filename=\"{name}.log\""),
    ))
}

/// The file may be printed on a terminal, so it has no control characters.
fn file_line(entry: &LogEntry) -> String {
    let line = if entry.error.is_empty() {
        format!(
            "{} {} | {}",
            entry.time,
            task_name(entry),
            without_colors(&entry.text)
        )
    } else {
        format!("INCOMPLETE: {}", entry.error)
    };
    line.trim_end_matches('\r')
        .replace(|c: char| c.is_control() && c != '\t', "\u{fffd}")
        + "\n"
}
