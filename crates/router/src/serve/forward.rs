//! One request: its validation before the [phases](super::phases), and its response after them.

use std::rc::Rc;

use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Response, StatusCode, Version};

use super::local::Session;
use super::phases::{self, Trace};
use super::response::{Reply, ResponseBody};
use super::{checks, compress, login_cookies, stand_in};
use crate::access_log::Entry;
use crate::client::body::RequestBody;
use crate::client::registry::{Client, OpenRequest};
use crate::client::request::{Head, Location};
use crate::client::upload::Upload;
use crate::failure::Failure;
use crate::routing::pages;
use crate::traffic::Measurement;

/// The seconds after which a client should try again during maintenance.
const RETRY_AFTER: u32 = 60;

/// Answers one request.
pub(super) async fn handle(
    session: Rc<Session>,
    open: OpenRequest,
    parts: Parts,
    body: RequestBody,
) -> Response<ResponseBody> {
    let Session { local, client, .. } = &*session;
    let has_room = parts.version != Version::HTTP_2 || local.clients.make_room(Some(client));
    let head = Head::new(parts, client.address.get(), session.tls, &local.snapshot());
    let framing = check_framing(client, &head);
    let location = framing.and_then(|()| head.location());
    let upload = Upload::new(body, &head, client, local.limits().stall);
    let host = location.as_ref().map_or("", |location| &location.host);
    let mut trace = Trace {
        measurement: Measurement::start(&head, &local.recorder),
        log: log_entry(&session, &head, host),
        options: None,
        cookies: Vec::new(),
    };

    let check = framing
        .ok()
        .and_then(|()| checks::find(&local.snapshot(), &head));
    let result = match (&location, check) {
        (_, Some(check)) => Ok(check.reply(&head)),
        (Ok(_), None) if !has_room => Err(Failure::Overloaded),
        (Ok(location), None) => phases::run(&session, &head, location, &upload, &mut trace).await,
        (Err(failure), None) => Err(*failure),
    };

    let failure = result.as_ref().err().copied();
    let mut reply =
        result.unwrap_or_else(|failure| refusal(&session, &head, location.as_ref().ok(), failure));
    if let Some(options) = &trace.options {
        if let Some(location) = location.as_ref().ok().filter(|_| options.is_stand_in)
            && trace.measurement.needs_backend
        {
            stand_in::confine(&mut reply.headers, &head, location.authority);
        }
        options.set_headers(&mut reply.headers, head.secure);
        // The route's headers must not let a CDN keep the page after the maintenance.
        if failure == Some(Failure::Maintenance) {
            forbid_caching(&mut reply);
        }
        if options.compress {
            reply = compress::apply(reply, &head.parts, &local.encoders);
        }
    }
    if !trace.cookies.is_empty() {
        login_cookies::add(&mut reply.headers, trace.cookies);
    }
    // hyper may close a connection with an unread body, so the client must not reuse it.
    let close = local.shutting_down.get()
        || !upload.is_finished()
        || failure.is_some_and(Failure::closes_connection);
    set_connection(&mut reply, close && head.parts.version != Version::HTTP_2);

    trace.measurement.status = reply.status.as_u16();
    if let Some(log) = &mut trace.log {
        log.line.status = reply.status.as_u16();
        log.line.error = failure.map(|failure| failure.to_string());
    }
    reply.into_response(open, trace.log)
}

/// Checks the request against its recorded bytes, and discards them.
fn check_framing(client: &Client, head: &Head) -> Result<(), Failure> {
    let mut raw = client.head.borrow_mut();
    let framing = head.check_framing(&raw);
    raw.clear();
    raw.shrink_to(2048);
    framing
}

fn log_entry(session: &Session, head: &Head, host: &str) -> Option<Box<Entry>> {
    let log = session.local.shared.access_log.as_ref()?;
    let is_enabled = session.local.snapshot().access_log;
    is_enabled.then(|| log.entry(head, host))
}

/// Looks up the route again, so that requests that succeed need not keep its pages.
fn page(
    session: &Session,
    head: &Head,
    location: &Location<'_>,
    failure: Failure,
) -> Option<Reply> {
    let snapshot = session.local.snapshot();
    let group = snapshot
        .find(&location.host, &location.path, head.secure)
        .ok()?;
    let html = pages::render(&snapshot.pages, group, failure)?;

    let mut reply = Reply::text(head, failure.status(), html);
    let content_type = HeaderValue::from_static("text/html; charset=utf-8");
    reply.headers.insert(header::CONTENT_TYPE, content_type);
    forbid_caching(&mut reply);
    Some(reply)
}

fn forbid_caching(reply: &mut Reply) {
    reply
        .headers
        .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
}

#[cold]
fn refusal(
    session: &Session,
    head: &Head,
    location: Option<&Location<'_>>,
    failure: Failure,
) -> Reply {
    // An overloaded router has no memory to spare for pages.
    let location = location.filter(|_| failure != Failure::Overloaded);
    let mut reply = location
        .and_then(|location| page(session, head, location, failure))
        .unwrap_or_else(|| Reply::text(head, failure.status(), format!("{failure}\n")));

    match failure {
        Failure::Maintenance => {
            reply
                .headers
                .insert(header::RETRY_AFTER, RETRY_AFTER.into());
        }
        Failure::Unauthorized => {
            let challenge =
                HeaderValue::from_static(r#"Basic realm="Restricted", charset="UTF-8""#);
            reply.headers.insert(header::WWW_AUTHENTICATE, challenge);
        }
        Failure::RateLimited(seconds) => {
            reply.headers.insert(header::RETRY_AFTER, seconds.into());
        }
        _ => {}
    }
    reply
}

fn set_connection(reply: &mut Reply, close: bool) {
    let value = match reply.status {
        StatusCode::SWITCHING_PROTOCOLS => "upgrade",
        _ if close => "close",
        _ => return,
    };
    reply
        .headers
        .insert(header::CONNECTION, HeaderValue::from_static(value));
}
