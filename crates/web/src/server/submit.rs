//! Responds to the form of a job.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http::StatusCode;
use http_body_util::{BodyExt, StreamBody};
use tokio::time::timeout;

use super::response::{self, Response, html};
use crate::{
    jobs::{self, Request},
    views,
};

/// A plan builds images, which can take longer than proxies and browsers wait for a byte.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

pub(super) async fn respond(request: Request) -> Response {
    let (job, target) = (request.job, request.form.get("target").trim().to_owned());
    let reply = jobs::submit(request);
    let mut rendered = Box::pin(async move {
        let reply = reply.await;
        let status = reply.error.as_ref().map_or(200, |(status, _)| *status);
        (
            StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY),
            views::reply(job, &target, &reply),
        )
    });
    if let Ok((status, markup)) = timeout(KEEP_ALIVE, &mut rendered).await {
        return html(status, markup);
    }

    let frames = stream::unfold(Some(rendered), |pending| async {
        let mut pending = pending?;
        let (text, rest) = match timeout(KEEP_ALIVE, &mut pending).await {
            Ok((_, markup)) => (markup.into_string(), None),
            Err(_) => (" ".to_owned(), Some(pending)),
        };
        Some((Ok(http_body::Frame::data(Bytes::from(text))), rest))
    });
    response::new(
        StatusCode::ACCEPTED,
        "text/html; charset=utf-8",
        StreamBody::new(frames).boxed_unsync(),
    )
}
