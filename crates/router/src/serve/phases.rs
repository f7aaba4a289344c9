//! The phases of a valid request, in order:
//!
//! 1. Find the routes of its host and path.
//! 2. Check the client's address, scheme and rate ([`access`]), and the routes' maintenance.
//! 3. Check its login: a password, or the answer of another service ([`Logins`]).
//! 4. Redirect it, or send it to a backend ([`Dispatch`]).
//!
//! After a wait for a backend or a failed attempt, the phases start again with the current table.
//! A held or retried request therefore obeys new routes and new access rules.

use std::sync::Arc;

use http::{HeaderValue, Method, StatusCode, header};

use super::access::{self, Access};
use super::dispatch::{Dispatch, Step};
use super::forward_auth::Logins;
use super::local::Session;
use super::response::Reply;
use super::stand_in;
use crate::access_log::Entry;
use crate::client::request::{Edits, Head, Location, Outgoing};
use crate::client::upload::Upload;
use crate::failure::Failure;
use crate::routing::group::{Group, Member};
use crate::routing::options::ResponseOptions;
use crate::routing::pages;
use crate::traffic::Measurement;

/// The facts that the phases collect for the metrics, the access log and the response.
pub(super) struct Trace<'a> {
    pub(super) measurement: Measurement<'a>,
    pub(super) log: Option<Box<Entry>>,
    pub(super) options: Option<Arc<ResponseOptions>>,
    /// The cookies of authentication services. Even an error has them, because a renewal may have
    /// invalidated the client's old cookie.
    pub(super) cookies: Vec<HeaderValue>,
}

impl Trace<'_> {
    /// Attributes the request to a route.
    pub(super) fn assign(&mut self, member: &Member) {
        self.measurement.assign(&member.counters);
        self.options.clone_from(&member.response);
    }
}

pub(super) async fn run(
    session: &Session,
    head: &Head,
    location: &Location<'_>,
    upload: &Upload,
    trace: &mut Trace<'_>,
) -> Result<Reply, Failure> {
    let mut request = Request {
        session,
        head,
        location,
        upload,
        trace,
        is_counted: false,
        logins: Logins::default(),
        dispatch: Dispatch::default(),
    };

    loop {
        let (group, generation) = {
            let snapshot = session.local.snapshot();
            if let Some(response) = snapshot.http_challenge(&location.host, &location.path) {
                return Ok(Reply::text(head, StatusCode::OK, response.clone()));
            }
            let group = snapshot.find(&location.host, &location.path, head.secure)?;
            (group.clone(), snapshot.generation)
        };
        if let Step::Reply(reply) = request.pass(&group, generation).await? {
            return Ok(reply);
        }
    }
}

struct Request<'a, 't> {
    session: &'a Session,
    head: &'a Head,
    location: &'a Location<'a>,
    upload: &'a Upload,
    trace: &'a mut Trace<'t>,
    /// Whether the request has been counted toward its client's rate.
    is_counted: bool,
    logins: Logins,
    dispatch: Dispatch,
}

impl Request<'_, '_> {
    /// Runs phases 2 to 4. `group` is from the table with the number `generation`.
    async fn pass(&mut self, group: &Group, generation: u64) -> Result<Step, Failure> {
        let (session, head, location) = (self.session, self.head, self.location);
        // Until a route is chosen, the request counts for the route with the largest share.
        if let Some(member) = group.members.iter().max_by_key(|member| member.weight()) {
            self.trace.assign(member);
        }

        if access::check(group, head.client, head.secure)? == Access::NeedsHttps {
            return redirect(head, &location.host, true, &location.path).map(Step::Reply);
        }
        if group.is_closed && !pages::admits(group, head.client) {
            self.trace.measurement.discard();
            return Err(Failure::Maintenance);
        }
        if !std::mem::replace(&mut self.is_counted, true) {
            access::count(group, head.client, &session.local.shared.rates)?;
        }

        let (mut edits, mut authority) = (Edits::default(), location.authority);
        if access::needs_login(group) {
            if let Some(step) = Box::pin(self.log_in(group, generation, &mut edits)).await? {
                return Ok(step);
            }
            let mut members = group.members.iter();
            if let Some(original) = members.find_map(|own| own.route.stands_for.as_deref()) {
                stand_in::disguise(head, authority, original, &mut edits);
                authority = original;
            }
        }

        if let Some((member, target)) = group.choose_redirect() {
            self.trace.assign(member);
            let rest = &location.path[group.path.len()..];
            return redirect(head, target, head.secure, rest).map(Step::Reply);
        }

        self.trace.measurement.needs_backend = true;
        let outgoing = Outgoing {
            head,
            authority,
            path: &location.path,
            stripped: "",
            peer: &session.peer,
            edits: &edits,
        };
        let trace = Some(&mut *self.trace);
        self.dispatch
            .step(session, group, generation, outgoing, self.upload, trace)
            .await
    }

    /// Returns `None` if the logins of all routes admit the request.
    async fn log_in(
        &mut self,
        group: &Group,
        generation: u64,
        edits: &mut Edits,
    ) -> Result<Option<Step>, Failure> {
        let (session, head, location) = (self.session, self.head, self.location);
        for member in &group.members {
            if let Some(users) = &member.users {
                users
                    .verify(head.client, head.parts.headers.get(header::AUTHORIZATION))
                    .await?;
            }
            if member.route.hide_password {
                edits.removed.push(header::AUTHORIZATION);
            }
            if let Some(auth) = &member.authenticator {
                let cookies = &mut self.trace.cookies;
                let asked = self
                    .logins
                    .ask(session, head, location, auth, generation, cookies);
                if let Some(step) = asked.await? {
                    return Ok(Some(step));
                }
                self.logins.copy_headers(auth, edits);
            }
        }
        Ok(None)
    }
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
    let mut reply = Reply::text(head, status, String::new());
    reply
        .headers
        .insert(header::LOCATION, url.try_into().or(Err(Failure::Path))?);
    Ok(reply)
}
