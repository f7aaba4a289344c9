//! One request: access checks, redirects, holding, and the attempts to forward it.

use std::convert::Infallible;
use std::rc::Rc;

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Request, Response, StatusCode, Version};
use hyper::body::{Body, Incoming};
use tokio::time::{Instant, timeout_at};

use super::checks;
use super::local::{Local, Session};
use super::response::{Reply, ResponseBody, Source};
use crate::access_log::Entry;
use crate::backend::connection::Connection;
use crate::backend::http1::Exchange;
use crate::backend::http2;
use crate::client::registry::OpenRequest;
use crate::client::request::{Head, Location, Outgoing, starts_with};
use crate::client::upload::Upload;
use crate::failure::Failure;
use crate::limits::{ATTEMPTS, RECEIVE_WINDOW};
use crate::routing::group::{Choice, Group};
use crate::routing::target::Lease;
use crate::traffic::Measurement;

/// Answers one request.
pub(super) async fn handle(
    session: Rc<Session>,
    request: Request<Incoming>,
) -> Result<Response<ResponseBody>, Infallible> {
    let Session { local, client, .. } = &*session;
    let is_http2 = request.version() == Version::HTTP_2;
    let open = OpenRequest::new(client);
    let mut measurement = Measurement::start();
    if is_http2 && !request.body().is_end_stream() {
        client.reserve_buffers(RECEIVE_WINDOW as usize / (128 * 1024));
    }
    let has_room = !is_http2 || local.clients.make_room(Some(client));
    let (parts, body) = request.into_parts();
    let (head, access_log) = {
        let snapshot = local.snapshot();
        let head = Head::new(parts, client.address.get(), session.tls, &snapshot);
        let access_log = local.shared.access_log.as_ref();
        (head, access_log.filter(|_| snapshot.access_log))
    };
    let framing = {
        let mut raw = client.head.borrow_mut();
        let framing = head.check_framing(&raw);
        raw.clear();
        raw.shrink_to(2048);
        framing
    };
    let location = framing.and_then(|()| head.location());
    let mut log = access_log.map(|log| {
        let host = location.as_ref().map_or("", |location| &location.host);
        log.entry(
            head.client,
            head.parts.method.as_str(),
            host,
            head.parts.uri.path(),
        )
    });
    let upload = Upload::new(body, &head, client, local.limits().stall);
    let check = framing
        .ok()
        .and_then(|()| checks::find(&local.snapshot(), &head));
    let result = match (&location, check) {
        (_, Some(check)) => Ok(check.reply(&head)),
        (Ok(_), None) if !has_room => Err(Failure::Overloaded),
        (Ok(location), None) => {
            route(
                &session,
                &head,
                location,
                &upload,
                &mut log,
                &mut measurement,
            )
            .await
        }
        (Err(failure), None) => Err(*failure),
    };
    // hyper may close a connection with an unread body, so the client must not reuse it.
    let mut close = local.shutting_down.get() || !upload.is_finished();
    let mut reply = result.unwrap_or_else(|failure| {
        close |= failure.closes_connection();
        if let Some(log) = &mut log {
            log.line.error = Some(failure.to_string());
        }
        let mut reply = text(&head, failure.status(), format!("{failure}\n"));
        if failure == Failure::Unauthorized {
            let challenge =
                HeaderValue::from_static(r#"Basic realm="Restricted", charset="UTF-8""#);
            reply.headers.insert(header::WWW_AUTHENTICATE, challenge);
        }
        reply
    });
    if reply.status == StatusCode::SWITCHING_PROTOCOLS {
        reply
            .headers
            .insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    } else if close && !is_http2 {
        reply
            .headers
            .insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    if let Some(log) = &mut log {
        log.line.status = reply.status.as_u16();
    }
    measurement.status = reply.status.as_u16();
    Ok(reply.into_response(open, log))
}

/// Finds a backend and forwards the request. After any wait it starts again with the current
/// table, so a held or retried request obeys new routes and new access rules.
async fn route(
    session: &Session,
    head: &Head,
    location: &Location<'_>,
    upload: &Upload,
    log: &mut Option<Box<Entry>>,
    measurement: &mut Measurement,
) -> Result<Reply, Failure> {
    let local = &*session.local;
    let (mut attempts, mut avoid, mut hold_deadline) = (0, None, None);
    loop {
        let (group, generation) = {
            let snapshot = local.snapshot();
            if let Some(response) = snapshot.http_challenge(&location.host, &location.path) {
                return Ok(text(head, StatusCode::OK, response.clone()));
            }
            let group = snapshot.find(&location.host, &location.path, head.secure)?;
            (group.clone(), snapshot.generation)
        };
        // Until a route is chosen, the request counts for the route with the largest share.
        if let Some(member) = group.members.iter().max_by_key(|member| member.weight()) {
            measurement.assign(&member.counters);
        }
        // A request must pass the checks of all routes in the group. Otherwise a canary without
        // a login would expose the site.
        let routes = || group.members.iter().map(|member| &member.route);
        let mut lists = routes()
            .map(|route| &route.allow)
            .filter(|list| !list.is_empty());
        if !lists.all(|list| list.iter().any(|range| range.contains(head.client))) {
            return Err(Failure::Forbidden);
        }
        if !head.secure && routes().any(|route| route.https) {
            return redirect(head, &location.host, true, &location.path);
        }
        for users in group
            .members
            .iter()
            .filter_map(|member| member.users.as_ref())
        {
            Box::pin(users.verify(head.client, head.parts.headers.get(header::AUTHORIZATION)))
                .await?;
        }
        if let Some((member, target)) = group.choose_redirect() {
            measurement.assign(&member.counters);
            return redirect(
                head,
                target,
                head.secure,
                &location.path[group.path.len()..],
            );
        }

        measurement.needs_backend = true;
        // A sleeping service must wake even while its canary takes the requests.
        for member in group.without_backends() {
            member.activity.begin();
        }
        let now = Instant::now();
        let choice = group.choose(&head.parts.headers, avoid, now, &mut rand::rng());
        let Some(choice) = choice else {
            let deadline = *hold_deadline.get_or_insert(now + local.limits().hold);
            Box::pin(hold(local, &group, generation, deadline)).await?;
            continue;
        };
        measurement.assign(&choice.member.counters);
        let target = &choice.endpoint.target;
        let Some(lease) = Lease::new(target) else {
            continue;
        };
        if let Some(log) = log {
            log.line.backend = Some(target.backend.id.clone());
        }
        if attempts == 0 {
            group.earn_retry();
        }
        attempts += 1;
        let in_use = choice.member.activity.begin();
        let stripped = if choice.member.route.strip {
            &group.path[..]
        } else {
            ""
        };
        let outgoing = Outgoing {
            head,
            authority: location.authority,
            path: match &location.path[stripped.len()..] {
                "" => "/",
                path => path,
            },
            stripped,
            peer: &session.peer,
        };
        let failure = match attempt(session, &choice, &outgoing, upload, now).await {
            Ok(mut reply) => {
                reply.in_use = in_use;
                if let Some(cookie) = group.set_cookie(&choice, head.secure) {
                    reply.headers.append(header::SET_COOKIE, cookie);
                }
                // Tunnels and event streams may be silent for long, and do not delay a drain.
                let content_type = reply.headers.get(header::CONTENT_TYPE);
                if !starts_with(content_type, "text/event-stream") {
                    reply.lease = Some(lease);
                    if !starts_with(content_type, "application/grpc") {
                        reply.timeout = Some(choice.member.timeout());
                    }
                }
                return Ok(reply);
            }
            Err(failure) => failure,
        };
        let retry = attempts < ATTEMPTS
            && upload.can_restart()
            && match failure {
                Failure::Unreachable => true,
                Failure::Unanswered => head.parts.method.is_idempotent() && group.spend_retry(),
                _ => false,
            };
        if !retry {
            return Err(failure);
        }
        // The backend's other idle connections are probably broken too.
        local.http1.clear(target.serial);
        avoid = Some(target.serial);
    }
}

/// Waits for a new table or for the end of a backend's backoff.
async fn hold(
    local: &Local,
    group: &Group,
    generation: u64,
    deadline: Instant,
) -> Result<(), Failure> {
    let now = Instant::now();
    let available = group.next_available(now);
    if now >= deadline {
        return Err(available.map_or(Failure::NoBackend, |_| Failure::Unreachable));
    }
    let _held = local.shared.hold(group).ok_or(Failure::NoBackend)?;
    let until = available.map_or(deadline, |available| available.min(deadline));
    let _ = timeout_at(until, local.table_after(generation)).await;
    Ok(())
}

/// Sends the request to one backend, and waits for the response head.
async fn attempt(
    session: &Session,
    choice: &Choice<'_>,
    request: &Outgoing<'_>,
    upload: &Upload,
    now: Instant,
) -> Result<Reply, Failure> {
    let (local, target) = (&session.local, &choice.endpoint.target);
    let timeout = choice.member.timeout();
    let body = upload.reader(choice.member.route.max_body, choice.member.route.h2c)?;
    if choice.member.route.h2c {
        return Box::pin(async {
            let channel = local.http2.channel(target).await?;
            let response = http2::send(&channel, request, body, upload, timeout).await;
            if matches!(response, Err(Failure::Unreachable)) {
                local.http2.retire(target, &channel).await;
            }
            let (parts, body) = response?.into_parts();
            if parts.status.is_informational() {
                return Err(Failure::BadResponse);
            }
            let source = Source::Http2 {
                body,
                _channel: channel,
            };
            Ok(Reply::new(parts.status, parts.headers, source))
        })
        .await;
    }
    let can_retry = request.head.parts.method.is_idempotent() && body.length() == Some(0);
    let (connection, start) = match local.http1.take(target.serial, can_retry, now) {
        Some(connection) => (connection, now),
        None => (Box::pin(Connection::open(target)).await?, Instant::now()),
    };
    let mut exchange = Exchange::new(connection, local.http1.clone(), request, body);
    let (status, headers) = exchange.response(upload, start, timeout).await?;
    if status == StatusCode::SWITCHING_PROTOCOLS {
        let tunnel = exchange.into_tunnel();
        session
            .tunnel
            .set(tunnel.map(|backend| (backend, choice.member.activity.begin())));
        return Ok(Reply::new(status, headers, Source::Text(Bytes::new())));
    }
    Ok(Reply::new(status, headers, Source::Http1(exchange)))
}

fn text(head: &Head, status: StatusCode, mut body: String) -> Reply {
    let mut headers = HeaderMap::new();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    if head.parts.method == Method::HEAD {
        body.clear();
    }
    Reply::new(status, headers, Source::Text(body.into()))
}

/// Redirects to `target`, a host or URL, followed by `path` and the request's query.
fn redirect(head: &Head, target: &str, secure: bool, path: &str) -> Result<Reply, Failure> {
    let mut url = match (target.contains("://"), secure) {
        (true, _) => target.to_owned(),
        (false, true) => format!("https://{target}"),
        (false, false) => format!("http://{target}"),
    };
    // The route's own path leads to the target's path unchanged.
    if !matches!(path, "" | "/") || url.matches('/').count() == 2 {
        url.truncate(url.trim_end_matches('/').len());
        url.push_str(path);
    }
    if let Some(query) = head.parts.uri.query() {
        url.extend(["?", query]);
    }
    // 308 keeps the method and body. Old clients know only 301.
    let status = match head.parts.method {
        Method::GET | Method::HEAD => StatusCode::MOVED_PERMANENTLY,
        _ => StatusCode::PERMANENT_REDIRECT,
    };
    let mut reply = text(head, status, String::new());
    reply
        .headers
        .insert(header::LOCATION, url.try_into().or(Err(Failure::Path))?);
    Ok(reply)
}
