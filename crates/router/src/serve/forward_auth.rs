//! Asks another service whether a request is admitted.
//!
//! A route whose authentication service is missing admits nobody.

use std::future::poll_fn;
use std::task::Poll;

use bytes::Bytes;
use http::header::{HeaderMap, HeaderName, HeaderValue};
use http::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::dispatch::{Dispatch, Step};
use super::local::Session;
use super::login_cookies;
use super::response::Source;
use crate::client::request::{Edits, Head, Location, Outgoing};
use crate::client::upload::Upload;
use crate::failure::Failure;
use crate::routing::options::Authenticator;
use crate::routing::path;

/// Services that also support nginx read the request from these headers, so a client must not
/// set them.
const FORGEABLE: [&str; 3] = ["x-original-method", "x-original-uri", "x-original-url"];

/// The authentication of one request.
#[derive(Default)]
pub(super) struct Logins {
    /// The headers of each approval, by [`Authenticator::key`]. A retry does not ask again.
    approvals: Vec<(String, HeaderMap)>,
    dispatch: Dispatch,
}

impl Logins {
    /// Returns `None` if the service admits the request. Any other answer goes to the client.
    /// The cookies that the service sets are moved to `cookies`.
    pub(super) async fn ask(
        &mut self,
        session: &Session,
        head: &Head,
        location: &Location<'_>,
        auth: &Authenticator,
        generation: u64,
        cookies: &mut Vec<HeaderValue>,
    ) -> Result<Option<Step>, Failure> {
        if self.approval(auth).is_some() {
            return Ok(None);
        }
        // The service and the backend could disagree about a path such as `/public/..%2Fadmin`.
        if path::hides_dot_segments(&location.path) {
            return Err(Failure::Path);
        }

        let group = auth.service.as_ref().ok_or(Failure::AuthUnavailable)?;
        let (subrequest, client) = (head.subrequest(), head.client.to_string());
        let (edits, no_body) = (describe(head, location)?, Upload::default());
        let request = Outgoing {
            head: &subrequest,
            // Rules for a host must also apply to its other spellings, such as `A.example.:1`.
            authority: &location.host,
            path: &auth.path,
            stripped: "",
            peer: &client,
            edits: &edits,
        };
        let step = self
            .dispatch
            .step(session, group, generation, request, &no_body, None);
        let Step::Reply(mut reply) = step.await.map_err(|_| Failure::AuthUnavailable)? else {
            return Ok(Some(Step::Again));
        };

        let set = login_cookies::take(&mut reply.headers);
        if reply.status.is_success() {
            cookies.extend(set.into_iter().filter(|cookie| auth.passes(cookie)));
            discard(&mut reply.source).await;
            self.approvals.push((auth.key.clone(), reply.headers));
            self.dispatch = Dispatch::default();
            return Ok(None);
        }
        cookies.extend(set);

        if let (StatusCode::UNAUTHORIZED, Some(page)) = (reply.status, &auth.page) {
            discard(&mut reply.source).await;
            let path = page.replace("{url}", &encoded_url(head, location));
            let request = Outgoing {
                path: &path,
                ..request
            };
            let step = self
                .dispatch
                .step(session, group, generation, request, &no_body, None);
            reply = match Box::pin(step).await.map_err(|_| Failure::AuthUnavailable)? {
                Step::Reply(page) => page,
                Step::Again => return Ok(Some(Step::Again)),
            };

            cookies.extend(login_cookies::take(&mut reply.headers));
            // The client must not take the page for the resource that it has requested.
            if reply.status.is_success() {
                reply.status = StatusCode::UNAUTHORIZED;
            }
        }
        if head.parts.method == Method::HEAD {
            reply.source = Source::Text(Bytes::new());
        }
        Ok(Some(Step::Reply(reply)))
    }

    /// Replaces the client's headers with those of the approval, even if the approval lacks them.
    pub(super) fn copy_headers(&self, auth: &Authenticator, edits: &mut Edits) {
        for name in &auth.headers {
            edits.removed.push(name.clone());
            edits.added.retain(|(other, _)| other != name);
            let values = self
                .approval(auth)
                .into_iter()
                .flat_map(|headers| headers.get_all(name));
            edits
                .added
                .extend(values.map(|value| (name.clone(), value.clone())));
        }
    }

    fn approval(&self, auth: &Authenticator) -> Option<&HeaderMap> {
        let found = self.approvals.iter().find(|(key, _)| *key == auth.key);
        found.map(|(_, headers)| headers)
    }
}

fn path_and_query(head: &Head, location: &Location<'_>) -> String {
    let mut uri = location.path.to_string();
    if let Some(query) = head.parts.uri.query() {
        uri.extend(["?", query]);
    }
    uri
}

/// Returns the URL of the original request as the value of a query parameter.
fn encoded_url(head: &Head, location: &Location<'_>) -> String {
    let scheme = if head.secure { "https" } else { "http" };
    let url = format!(
        "{scheme}://{}{}",
        location.authority,
        path_and_query(head, location)
    );
    utf8_percent_encode(&url, NON_ALPHANUMERIC).to_string()
}

/// Returns the headers that describe the original request.
fn describe(head: &Head, location: &Location<'_>) -> Result<Edits, Failure> {
    let uri = path_and_query(head, location);
    let mut added = Vec::new();
    for (name, value) in [
        ("x-forwarded-method", head.parts.method.as_str()),
        ("x-forwarded-uri", uri.as_str()),
    ] {
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| Failure::Path)?;
        added.push((HeaderName::from_static(name), value));
    }
    let removed = FORGEABLE.map(HeaderName::from_static).into();
    Ok(Edits { removed, added })
}

/// Reads a short body that has already arrived, so that its connection can be reused.
async fn discard(source: &mut Source) {
    for _ in 0..4 {
        let polled = poll_fn(|cx| Poll::Ready(source.poll_frame(cx))).await;
        if !matches!(polled, Poll::Ready(Some(Ok(_)))) {
            break;
        }
    }
}
