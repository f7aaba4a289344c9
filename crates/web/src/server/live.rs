//! The stream of server-sent events that keeps one tab current.
//!
//! The events are `body` (a patch), `log` (HTML to append), `log-error`, `clear-log`, `ping`,
//! `signed-out`, and `static` for a page that never changes. Their data is JSON.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::stream;
use http::StatusCode;
use http_body_util::{BodyExt, StreamBody};
use maud::html;
use serde::Serialize;
use shoal_api_types::{
    client::{Client, LogSearch},
    wire::json,
};
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc, watch},
    time::sleep,
};

use super::{
    load::{self, ApiError},
    log_search,
    logs::Update,
    response::{self, Response},
    sessions::Session,
};
use crate::{
    location::View,
    patch::Shown,
    views::{self, Data, Frame, Page},
};

const CONTENT_TYPE: &str = "text/event-stream";
/// The minimum time between two patches.
const PATCH_PAUSE: Duration = Duration::from_millis(500);
/// The script reconnects if it misses three pings.
const PING: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(2);
/// Each denied request is an entry in the audit log.
const DENIED_RETRY: Duration = Duration::from_mins(1);

/// Starts a stream. It ends with the response, with the session, or when the daemon cannot be reached.
pub(super) fn open(
    api: Client,
    frame: Frame,
    session: Arc<Session>,
    permit: OwnedSemaphorePermit,
) -> Response {
    let (sender, mut receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let out = Events(sender);
        let is_signed_out = tokio::select! {
            is_unauthorized = Box::pin(show(&api, &frame, &out)) => is_unauthorized,
            () = session.ended() => true,
            () = out.0.closed() => false,
            never = ping(&out) => match never {},
        };
        drop(permit);
        if is_signed_out {
            out.send("signed-out", &()).await;
        }
    });
    let events = stream::poll_fn(move |cx| {
        let event = receiver.poll_recv(cx);
        event.map(|event| event.map(|event| Ok(http_body::Frame::data(event))))
    });
    response::new(
        StatusCode::OK,
        CONTENT_TYPE,
        StreamBody::new(events).boxed_unsync(),
    )
}

/// Returns a stream with one event that has no data.
pub(super) fn only(event: &str) -> Response {
    response::full(StatusCode::OK, CONTENT_TYPE, encode(event, &()))
}

struct Events(mpsc::Sender<Bytes>);

impl Events {
    async fn send(&self, name: &str, data: &impl Serialize) {
        // The task ends when the receiver is dropped.
        let _ = self.0.send(encode(name, data)).await;
    }

    async fn patch(&self, shown: &mut Shown, frame: &Frame, page: &Page) {
        // The permit comes first, so that a cancelled call leaves `shown` equal to the browser's copy.
        let Ok(permit) = self.0.reserve().await else {
            return;
        };
        if let Some(patch) = shown.replace(views::body(frame, page).into_string()) {
            permit.send(encode("body", &patch));
        }
    }
}

fn encode(name: &str, data: &impl Serialize) -> Bytes {
    let data = json::to_bytes(data);
    let parts: [&[u8]; 5] = [
        b"event: ",
        name.as_bytes(),
        b"\ndata: ",
        data.trim_ascii_end(),
        b"\n\n",
    ];
    parts.concat().into()
}

async fn ping(out: &Events) -> Infallible {
    loop {
        sleep(PING).await;
        out.send("ping", &()).await;
    }
}

/// Shows the view, or the daemon's error until the view can be loaded again. Returns whether the token was refused.
async fn show(api: &Client, frame: &Frame, out: &Events) -> bool {
    let (mut shown, mut was_loaded) = (Shown::default(), false);
    loop {
        let error = match load::load(api, frame).await {
            Ok(data) => {
                was_loaded = true;
                follow(api, frame, data, &mut shown, out).await
            }
            Err(error) => error,
        };
        match error.refusal() {
            None => return false,
            Some(StatusCode::UNAUTHORIZED) => return true,
            // An error page would replace the terminal of a shell that may still work,
            // or a form with its typed values.
            Some(_) if matches!(frame.location.view, View::Shell | View::Change) && was_loaded => {}
            Some(_) => out.patch(&mut shown, frame, &error.page()).await,
        }
        let is_denied = error.refusal() == Some(StatusCode::FORBIDDEN);
        sleep(if is_denied { DENIED_RETRY } else { RETRY }).await;
    }
}

async fn follow(
    api: &Client,
    frame: &Frame,
    data: Data,
    shown: &mut Shown,
    out: &Events,
) -> ApiError {
    let page = Page::Loaded(Box::new(data.clone()));
    out.patch(shown, frame, &page).await;
    let search = log_search::request(&frame.location, &data.overview);
    let (data, mut changes) = watch::channel(data);
    let patches = async {
        sleep(PATCH_PAUSE).await;
        while changes.changed().await.is_ok() {
            let data = changes.borrow_and_update().clone();
            // The output of a shell stays readable after its task has been pruned.
            if frame.location.view != View::Shell || !data.overview.tasks.is_empty() {
                out.patch(shown, frame, &Page::Loaded(Box::new(data))).await;
            }
            sleep(PATCH_PAUSE).await;
        }
    };
    let has_log = frame.location.view.has_logs();
    tokio::select! {
        error = load::follow(api, frame, &data) => error,
        () = patches => ApiError::Closed,
        () = Box::pin(show_logs(api, search, out)), if has_log => ApiError::Closed,
    }
}

async fn show_logs(api: &Client, search: Result<LogSearch, String>, out: &Events) {
    let (sender, mut updates) = mpsc::channel(1);
    let forward = async {
        while let Some(update) = updates.recv().await {
            match update {
                Update::Clear => out.send("clear-log", &()).await,
                Update::Failed(reason) => out.send("log-error", &reason).await,
                Update::Lines(lines) => {
                    let lines = html! { @for line in &lines { (views::log_line(line)) } };
                    out.send("log", &lines.into_string()).await;
                }
            }
        }
    };
    tokio::select! {
        never = log_search::follow(api, search, sender) => match never {},
        () = forward => {}
    }
}
