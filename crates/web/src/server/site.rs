//! Routes the page's requests, and signs viewers in and out.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use http::{Method, Request, StatusCode, header, request::Parts};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use shoal_api_types::{
    client::Client,
    wire::{AccessToken, Identity},
};
use tokio::time::timeout;

use super::{
    guard::{self, header_text},
    live,
    load::{call, load},
    log_search,
    perform::perform,
    response::{self, Response, html, redirect, text, with},
    sessions::{Session, Sessions, secret},
    shell,
};
use crate::{
    location::Location,
    query::Fields,
    views::{self, Frame, Page, SignIn},
};

const COOKIE: &str = "shoal-session";
const MAX_FORM: usize = 4096;
const FORM_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a request to a manager's API address is for the page.
pub fn is_page_path(path: &str) -> bool {
    matches!(path, "/" | "/ui") || path.starts_with("/ui/")
}

/// The page and its sessions. It runs no task except for open tabs.
#[derive(Clone)]
pub struct Site(Arc<Shared>);

struct Shared {
    /// The path of the overview, with a slash at both ends.
    base: String,
    access: Access,
    /// See [`Frame::context`].
    context: String,
    sessions: Sessions,
}

enum Access {
    /// Viewers sign in with a token, over HTTPS.
    Tokens,
    /// One viewer signs in with a link, over HTTP on the loopback interface. The link's code is removed when it is used.
    Link(Mutex<HashMap<String, Identity>>),
}

impl Site {
    /// Creates the page of a manager. It must be served over TLS.
    pub fn for_tokens() -> Self {
        Self::new("/ui/".to_owned(), Access::Tokens, String::new())
    }

    /// Creates the page of `shoal web`, and returns it with the path of its one-time link.
    pub(super) fn for_link(viewer: Identity, context: String) -> (Self, String) {
        // Browsers send a cookie to every port of its host. A random path keeps it from other local servers.
        let (base, code) = (format!("/{}/", secret()), secret());
        let link = format!("{base}sign-in?code={code}");
        let access = Access::Link(Mutex::new([(code, viewer)].into()));
        (Self::new(base, access, context), link)
    }

    fn new(base: String, access: Access, context: String) -> Self {
        Self(Arc::new(Shared {
            base,
            access,
            context,
            sessions: Sessions::default(),
        }))
    }

    /// Handles a request. The viewer's token is added to `api`, which for a manager's page must have no privileges of its own.
    /// The connection must support upgrades.
    pub fn respond(&self, request: Request<Incoming>, api: Client) -> BoxFuture<'static, Response> {
        let shared = self.0.clone();
        Box::pin(async move { shared.respond(request, api).await })
    }
}

impl Shared {
    fn uses_tokens(&self) -> bool {
        matches!(self.access, Access::Tokens)
    }

    async fn respond(&self, request: Request<Incoming>, api: Client) -> Response {
        let (request, body) = request.into_parts();
        if !self.uses_tokens() && !guard::has_loopback_host(&request) {
            return text(
                StatusCode::FORBIDDEN,
                "This page is served only at 127.0.0.1 and localhost.",
            );
        }
        let Some(path) = request
            .uri
            .path()
            .strip_prefix(&self.base)
            .map(str::to_owned)
        else {
            return match self.access {
                Access::Tokens => redirect(&self.base),
                Access::Link(_) => text(
                    StatusCode::NOT_FOUND,
                    "Open the link that \"shoal web\" printed.",
                ),
            };
        };
        let is_post = request.method == Method::POST;
        if !is_post && request.method != Method::GET {
            let refusal = text(StatusCode::METHOD_NOT_ALLOWED, "Use GET or POST.");
            return with(refusal, header::ALLOW, "GET, POST");
        }
        let scheme = if self.uses_tokens() { "https" } else { "http" };
        if (is_post || path == "terminal") && !guard::is_same_origin(&request, scheme) {
            return text(
                StatusCode::FORBIDDEN,
                "The request's Origin header does not match this page.",
            );
        }
        if let Some(asset) = response::asset(&request, &path) {
            return asset;
        }
        let fields = if is_post {
            let Ok(Ok(form)) = timeout(FORM_TIMEOUT, Limited::new(body, MAX_FORM).collect()).await
            else {
                return text(
                    StatusCode::BAD_REQUEST,
                    "The form is incomplete or larger than 4 KiB.",
                );
            };
            Fields::parse(&String::from_utf8_lossy(&form.to_bytes()))
        } else {
            Fields::parse(request.uri.query().unwrap_or(""))
        };
        let session = guard::cookies(&request, COOKIE).find_map(|id| self.sessions.find(id));
        match (&self.access, session, path.as_str()) {
            (Access::Tokens, _, "sign-in") if is_post => self.sign_in(&request, &fields, api).await,
            (_, Some(_), "sign-in") | (_, None, "sign-out") => redirect("./"),
            (Access::Link(codes), None, "sign-in") => {
                let Some(viewer) = codes.lock().remove(fields.get("code")) else {
                    return self.sign_in_page(None);
                };
                // After a redirect, the browser would withhold the cookie if another site had shown the link.
                let session = self.sessions.open(viewer, None);
                let target = format!("0; url=./#key={}", session.key);
                let opened = with(
                    text(StatusCode::OK, "Opening Shoal…"),
                    header::REFRESH,
                    &target,
                );
                self.with_cookie(opened, &session.id)
            }
            (_, None, path) if path.starts_with("stream/") => live::only("signed-out"),
            (_, None, _) => self.sign_in_page(None),
            (_, Some(session), _) => {
                let api = session.client(api);
                let response = self.signed_in(request, &path, &fields, api, &session).await;
                if response.status() == StatusCode::UNAUTHORIZED {
                    self.sessions.close(&session);
                    return self.sign_in_page(Some("The token has expired or was revoked."));
                }
                response
            }
        }
    }

    async fn signed_in(
        &self,
        request: Parts,
        path: &str,
        fields: &Fields,
        api: Client,
        session: &Arc<Session>,
    ) -> Response {
        let frame = |location| Frame {
            location,
            viewer: session.viewer.clone(),
            context: self.context.clone(),
        };
        let too_many = || {
            text(
                StatusCode::TOO_MANY_REQUESTS,
                "This session has too many open tabs.",
            )
        };
        let is_post = request.method == Method::POST;
        match (is_post, path) {
            (true, "sign-out") => {
                self.sessions.close(session);
                return self.with_cookie(redirect("./"), "");
            }
            (true, "action" | "download") | (false, "terminal")
                if fields.get("key") != session.key =>
            {
                return text(StatusCode::UNAUTHORIZED, "");
            }
            (true, "action") => {
                return match perform(&api, fields, !self.uses_tokens()).await {
                    Ok(message) => html(StatusCode::OK, views::notice(true, &message)),
                    Err(error) => html(error.status(), views::notice(false, &error.to_string())),
                };
            }
            (true, "download") => {
                let location = Location::parse(fields.get("view"), fields);
                let Some(location) = location.filter(|location| location.view.has_logs()) else {
                    return not_found(path, &frame(Location::default()));
                };
                let Some(permit) = session.reserve_stream() else {
                    return too_many();
                };
                let api = narrowed(api, &location);
                let file = log_search::download(&api, &location, session.clone(), permit).await;
                return file.unwrap_or_else(|error| {
                    html(
                        error.status(),
                        views::document(&frame(location), &error.page()),
                    )
                });
            }
            (false, "terminal") => {
                let open = |permit| shell::open(request, fields, api, session.clone(), permit);
                return session.reserve_stream().map_or_else(too_many, open);
            }
            _ => {}
        }
        let streamed = path.strip_prefix("stream/");
        let Some(location) = Location::parse(streamed.unwrap_or(path), fields).filter(|_| !is_post)
        else {
            return match streamed {
                Some(_) => live::only("static"),
                None => not_found(path, &frame(Location::default())),
            };
        };
        let api = narrowed(api, &location);
        let frame = frame(location);
        if streamed.is_some() {
            if fields.get("key") != session.key {
                self.sessions.close(session);
                return live::only("signed-out");
            }
            let open = |permit| live::open(api, frame, session.clone(), permit);
            return session.reserve_stream().map_or_else(too_many, open);
        }
        let page = if self.uses_tokens() {
            // The cookie alone must reveal nothing, so the stream brings the content.
            call(api.whoami()).await.map(|_| Page::Loading)
        } else {
            let data = load(&api, &frame.location).await;
            data.map(|data| Page::Loaded(Box::new(data)))
        };
        let (status, page) = match page {
            Ok(page) => (StatusCode::OK, page),
            Err(error) => (error.status(), error.page()),
        };
        html(status, views::document(&frame, &page))
    }

    async fn sign_in(&self, request: &Parts, form: &Fields, api: Client) -> Response {
        let Ok(token) = form.get("token").parse::<AccessToken>() else {
            return self.sign_in_page(Some(
                "This is not a complete token. A token starts with shoal_.",
            ));
        };
        match call(api.with_token(&token).whoami()).await {
            Ok(viewer) => {
                let session = self.sessions.open(viewer, Some(token));
                let target = format!("{}#key={}", referrer(request), session.key);
                self.with_cookie(redirect(&target), &session.id)
            }
            Err(error) => self.sign_in_page(Some(&error.to_string())),
        }
    }

    fn sign_in_page(&self, error: Option<&str>) -> Response {
        let page = match self.access {
            Access::Tokens => SignIn::Token { error },
            Access::Link(_) => SignIn::LinkUsed,
        };
        html(StatusCode::UNAUTHORIZED, views::sign_in(page))
    }

    /// Sets the session cookie, or removes it if `id` is empty.
    fn with_cookie(&self, response: Response, id: &str) -> Response {
        let secure = if self.uses_tokens() { "; Secure" } else { "" };
        let removal = if id.is_empty() { "; Max-Age=0" } else { "" };
        let base = &self.base;
        let cookie =
            format!("{COOKIE}={id}; Path={base}; HttpOnly; SameSite=Strict{secure}{removal}");
        with(response, header::SET_COOKIE, &cookie)
    }
}

/// Selects the stack on which a token for a pattern acts.
fn narrowed(api: Client, location: &Location) -> Client {
    if location.view.is_of_stack() {
        api.with_stack(&location.name)
    } else {
        api
    }
}

/// Returns the view that showed the sign-in form. Only a parsed location is ever redirected to.
fn referrer(request: &Parts) -> Location {
    let url = header_text(request, header::REFERER);
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    let path = path.rsplit('/').next().unwrap_or("");
    Location::parse(path, &Fields::parse(query)).unwrap_or_default()
}

fn not_found(path: &str, frame: &Frame) -> Response {
    const MESSAGE: &str = "This page does not exist.";
    // The page's relative links would not work below a deeper path.
    if path.contains('/') {
        return text(StatusCode::NOT_FOUND, MESSAGE);
    }
    let page = Page::Error {
        status: 404,
        message: MESSAGE.to_owned(),
    };
    html(StatusCode::NOT_FOUND, views::document(frame, &page))
}
