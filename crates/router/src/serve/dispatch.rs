//! Sends a request to a backend of a group: the choice, the wait for one, and retries.

use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode, header};
use tokio::time::{Instant, timeout_at};

use super::local::{Local, Session};
use super::phases::Trace;
use super::response::{Reply, Source};
use crate::backend::connection::Connection;
use crate::backend::http1::Exchange;
use crate::backend::http2;
use crate::backend::pool::SAFE_IDLE;
use crate::backend::reuse::Habit;
use crate::client::request::{Outgoing, starts_with};
use crate::client::upload::Upload;
use crate::failure::Failure;
use crate::limits::ATTEMPTS;
use crate::routing::group::{Choice, Group};
use crate::routing::target::{Lease, Target};

/// How long a connection to an unknown backend must stay open before it carries a request that
/// cannot be retried.
const SETTLE: Duration = Duration::from_millis(100);

#[allow(clippy::large_enum_variant, reason = "almost every step is a reply")]
pub(super) enum Step {
    Reply(Reply),
    /// The request must start again with the current table.
    Again,
}

/// Records the result of an attempt when it ends, which includes that its client leaves.
struct Awaited<'a> {
    target: &'a Target,
    upload: &'a Upload,
    since: Instant,
    round: Duration,
    is_answered: bool,
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        if self.is_answered {
            self.target.silence.record_response();
        } else if self.upload.is_finished() {
            let rounds = self.since.elapsed().div_duration_f32(self.round);
            self.target.silence.record_loss(rounds);
        }
    }
}

/// The attempts of one request.
#[derive(Default)]
pub(super) struct Dispatch {
    attempts: u8,
    /// The backend that failed last.
    avoid: Option<u64>,
    hold_deadline: Option<Instant>,
}

impl Dispatch {
    /// Makes one attempt, or waits for a backend.
    pub(super) async fn step(
        &mut self,
        session: &Session,
        group: &Group,
        generation: u64,
        request: Outgoing<'_>,
        upload: &Upload,
        trace: Option<&mut Trace<'_>>,
    ) -> Result<Step, Failure> {
        let (local, head, now) = (&*session.local, request.head, Instant::now());
        // A sleeping service must wake even while its canary takes the requests.
        for member in group.without_backends() {
            member.activity.begin();
        }
        let choice = group.choose(&head.parts.headers, self.avoid, now, &mut rand::rng());
        let Some(choice) = choice else {
            let deadline = *self
                .hold_deadline
                .get_or_insert_with(|| now + local.limits().hold);
            Box::pin(hold(local, group, generation, deadline)).await?;
            return Ok(Step::Again);
        };

        let (member, target) = (choice.member, &choice.endpoint.target);
        let Some(lease) = Lease::new(target) else {
            return Ok(Step::Again);
        };
        if let Some(trace) = trace {
            record(session, &choice, trace);
        }
        if self.attempts == 0 {
            group.earn_retry();
        }
        self.attempts += 1;

        let in_use = member.activity.begin();
        let request = if member.route.strip {
            strip(request, &group.path)
        } else {
            request
        };

        target.silence.record_request();
        let mut awaited = Awaited {
            target,
            upload,
            since: now,
            round: local.shared.limits.silence,
            is_answered: false,
        };
        let result = if member.route.h2c {
            Box::pin(send_http2(local, &choice, &request, upload)).await
        } else {
            send_http1(session, &choice, &request, upload, now).await
        };
        awaited.is_answered = result.is_ok();
        drop(awaited);

        match result {
            Ok(mut reply) => {
                reply.in_use = in_use;
                if let Some(cookie) = group.set_cookie(&choice, head.secure) {
                    reply.headers.append(header::SET_COOKIE, cookie);
                }
                supervise(&mut reply, lease, member.timeout());
                Ok(Step::Reply(reply))
            }
            Err(failure)
                if self.may_retry(failure, &head.parts.method, upload.can_restart(), group) =>
            {
                // The backend's other idle connections are probably broken too.
                local.http1.clear(target.serial);
                self.avoid = Some(target.serial);
                Ok(Step::Again)
            }
            Err(failure) => Err(failure),
        }
    }

    /// A request that the backend may have processed must be idempotent, and spends retry budget.
    fn may_retry(
        &self,
        failure: Failure,
        method: &Method,
        can_restart: bool,
        group: &Group,
    ) -> bool {
        self.attempts < ATTEMPTS
            && can_restart
            && match failure {
                Failure::Unreachable | Failure::Handshake => true,
                Failure::Unanswered => method.is_idempotent() && group.spend_retry(),
                _ => false,
            }
    }
}

/// Attributes a client's request to the chosen route and backend.
fn record(session: &Session, choice: &Choice<'_>, trace: &mut Trace<'_>) {
    trace.assign(choice.member);
    if let Some(log) = &mut trace.log {
        log.line.backend = Some(choice.endpoint.target.backend.id.clone());
    }
    if choice.member.route.timeout.is_some() {
        session
            .client
            .pause
            .update(|pause| pause.max(choice.member.timeout()));
    }
}

fn strip<'a>(request: Outgoing<'a>, stripped: &'a str) -> Outgoing<'a> {
    let path = match &request.path[stripped.len()..] {
        "" => "/",
        path => path,
    };
    Outgoing {
        path,
        stripped,
        ..request
    }
}

/// Makes a body delay its backend's drain, and limits its pauses. Streams may be silent for long.
fn supervise(reply: &mut Reply, lease: Lease, timeout: Duration) {
    let content_type = reply.headers.get(header::CONTENT_TYPE);
    if !starts_with(content_type, "text/event-stream") {
        reply.lease = Some(lease);
        if !starts_with(content_type, "application/grpc") {
            reply.timeout = Some(timeout);
        }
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

/// Sends the request over HTTP/1.1, and waits for the response head.
async fn send_http1(
    session: &Session,
    choice: &Choice<'_>,
    request: &Outgoing<'_>,
    upload: &Upload,
    mut now: Instant,
) -> Result<Reply, Failure> {
    let (pool, target) = (&session.local.http1, &choice.endpoint.target);
    let body = upload.reader(choice.member.route.max_body, false)?;
    let can_retry = request.head.parts.method.is_idempotent() && body.length() == Some(0);

    let idle = pool.take(target, can_retry, now);
    let habit = target.reuse.habit(now);
    let connection = match idle.filter(|_| habit != Habit::Closes) {
        Some(idle) if can_retry || habit == Habit::KeepsOpen => idle,
        unproven => {
            let connection = Box::pin(settle_or_open(unproven, target)).await?;
            now = Instant::now();
            connection
        }
    };
    let is_reused = connection.responses > 0;
    let follows_first = connection.responses == 1 && now < connection.idle_since + SAFE_IDLE;

    let mut exchange = Exchange::new(
        connection,
        pool.clone(),
        request,
        body,
        habit != Habit::Closes,
    );
    let result = exchange
        .response(upload, now, choice.member.timeout())
        .await;
    match &result {
        Ok(_) if is_reused && habit == Habit::Unknown => target.reuse.record_second_response(),
        Err(Failure::Unanswered) if follows_first => target.reuse.record_close(now),
        _ => {}
    }

    let (status, headers) = result?;
    if status == StatusCode::SWITCHING_PROTOCOLS {
        let tunnel = exchange.into_tunnel();
        session
            .tunnel
            .set(tunnel.map(|backend| (backend, choice.member.activity.begin())));
        return Ok(Reply::new(status, headers, Source::Text(Bytes::new())));
    }
    Ok(Reply::new(status, headers, Source::Http1(exchange)))
}

/// Returns `idle` if its backend leaves it open, and a new connection otherwise.
async fn settle_or_open(
    idle: Option<Box<Connection>>,
    target: &Target,
) -> Result<Box<Connection>, Failure> {
    if let Some(mut idle) = idle {
        let deadline = idle.idle_since + SETTLE;
        if timeout_at(deadline, poll_fn(|cx| idle.poll_read(cx)))
            .await
            .is_err()
        {
            return Ok(idle);
        }
        target.reuse.record_close(Instant::now());
    }
    Connection::open(target).await
}

/// Sends the request over HTTP/2, and waits for the response head.
async fn send_http2(
    local: &Local,
    choice: &Choice<'_>,
    request: &Outgoing<'_>,
    upload: &Upload,
) -> Result<Reply, Failure> {
    let (target, timeout) = (&choice.endpoint.target, choice.member.timeout());
    let body = upload.reader(choice.member.route.max_body, true)?;
    let channel = local.http2.channel(target).await?;

    let tls = target.backend.tls.is_some();
    let response = http2::send(&channel, tls, request, body, upload, timeout).await;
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_retried_only_if_that_is_harmless() {
        // The failure, method, attempts, whether the body and the budget remain, and the result.
        for (failure, method, attempts, can_restart, has_budget, expected) in [
            (Failure::Unreachable, Method::POST, 2, true, false, true),
            (Failure::Handshake, Method::POST, 1, true, false, true),
            (Failure::Unreachable, Method::GET, 3, true, true, false),
            (Failure::Unanswered, Method::PUT, 1, true, true, true),
            (Failure::Unanswered, Method::PUT, 1, false, true, false),
            (Failure::Unanswered, Method::GET, 1, true, false, false),
            (Failure::Unanswered, Method::POST, 1, true, true, false),
            (Failure::BadResponse, Method::GET, 1, true, true, false),
            (Failure::Timeout, Method::GET, 1, true, true, false),
        ] {
            let group = Group::new(String::new(), String::new(), Vec::new());
            while !has_budget && group.spend_retry() {}
            let dispatch = Dispatch {
                attempts,
                ..Dispatch::default()
            };

            let retried = dispatch.may_retry(failure, &method, can_restart, &group);
            assert_eq!(retried, expected, "{failure:?} {method} {attempts}");
        }
    }
}
