//! Routes the page's requests.

use std::{net::IpAddr, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use http::{Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use shoal_api_types::{client::Client, wire::Identity};
use shoal_types::spec::stack_of;
use tokio::time::timeout;

use super::{
    entrance::{Access, Entrance, Visit},
    guard::{self},
    live,
    load::{call, load},
    log_search,
    perform::perform,
    provider::Gate,
    response::{self, Response, html, redirect, text, with},
    sessions::{Session, secret},
    shell, submit,
};
use crate::{
    job::Job,
    jobs,
    location::{Location, View},
    query::Fields,
    threads::OwnLogin,
    views::{self, Frame, Page},
};

/// The largest value of a variable fits, even if every byte is escaped.
pub(super) const MAX_FORM: usize = 256 << 10;
const FORM_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a request to a manager's API address is for the page.
pub fn is_page_path(path: &str) -> bool {
    matches!(path, "/" | "/ui") || path.starts_with("/ui/")
}

/// The page and its sessions. It runs no task except for open tabs.
#[derive(Clone)]
pub struct Site(Arc<Shared>);

struct Shared {
    entrance: Entrance,
    /// See [`Frame::context`].
    context: String,
}

impl Site {
    /// Creates the page of a manager. It must be served over TLS.
    pub fn for_tokens() -> Self {
        Self::new("/ui/".to_owned(), Access::Tokens, String::new())
    }

    /// Creates the page that the routers serve at its host name.
    pub fn for_team(gate: Arc<dyn Gate>) -> Self {
        Self::new("/ui/".to_owned(), Access::Team(gate), String::new())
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
            entrance: Entrance::new(base, access),
            context,
        }))
    }

    /// Handles a request. The viewer's token is added to `api`, which for a manager's page must have no privileges of its own.
    /// The connection must support upgrades.
    pub fn respond(
        &self,
        request: Request<Incoming>,
        api: Client,
        client: IpAddr,
    ) -> BoxFuture<'static, Response> {
        let shared = self.0.clone();
        Box::pin(async move { shared.respond(request, api, client).await })
    }
}

impl Shared {
    async fn respond(&self, request: Request<Incoming>, api: Client, client: IpAddr) -> Response {
        let (request, body) = request.into_parts();
        if self.entrance.is_local() && !guard::has_loopback_host(&request) {
            return text(
                StatusCode::FORBIDDEN,
                "This page is served only at 127.0.0.1 and localhost.",
            );
        }
        let Some(path) = request
            .uri
            .path()
            .strip_prefix(&self.entrance.base)
            .map(str::to_owned)
        else {
            return if self.entrance.is_local() {
                text(
                    StatusCode::NOT_FOUND,
                    "Open the link that \"shoal web\" printed.",
                )
            } else {
                redirect(&self.entrance.base)
            };
        };
        let is_post = request.method == Method::POST;
        if !is_post && request.method != Method::GET {
            let refusal = text(StatusCode::METHOD_NOT_ALLOWED, "Use GET or POST.");
            return with(refusal, header::ALLOW, "GET, POST");
        }
        let scheme = if self.entrance.is_local() {
            "http"
        } else {
            "https"
        };
        let is_foreign = if is_post || path == "terminal" {
            !guard::is_same_origin(&request, scheme)
        } else {
            path.starts_with("stream/") && guard::is_from_elsewhere(&request)
        };
        if is_foreign {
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
                    "The form is incomplete or larger than 256 KiB.",
                );
            };
            Fields::parse(&String::from_utf8_lossy(&form.to_bytes()))
        } else {
            Fields::parse(request.uri.query().unwrap_or(""))
        };

        let mut visit = Visit {
            request,
            path,
            fields,
            api,
            client,
        };
        let session = match self.entrance.admit(&visit).await {
            Ok(session) => session,
            Err(response) => return response,
        };
        let response = Box::pin(self.signed_in(&mut visit, &session)).await;
        if response.status() == StatusCode::UNAUTHORIZED {
            return self.entrance.refuse(
                &visit,
                Some(&session),
                Some("The login or token has expired or was revoked."),
            );
        }
        response
    }

    async fn act(&self, mut api: Client, session: &Session, form: &Fields) -> Response {
        let (viewer, is_local) = (session.viewer.clone(), self.entrance.is_local());
        let mut login = None;
        if form.is_set("plan") && self.entrance.gate().is_some() {
            match call(OwnLogin::create(&mut api)).await {
                Ok(own) => login = own,
                Err(error) => {
                    return html(error.status(), views::notice(false, &error.to_string()));
                }
            }
        }

        if let Some(job) = Job::parse(form.get("action")) {
            return submit::respond(jobs::Request {
                job,
                form: form.clone(),
                api,
                viewer,
                is_local,
                _login: login,
            })
            .await;
        }
        let api = for_service(api, session, form.get("target")).await;
        match perform(&api, form).await {
            Ok(message) => html(StatusCode::OK, views::notice(true, &message)),
            Err(error) => html(error.status(), views::notice(false, &error.to_string())),
        }
    }

    async fn signed_in(&self, visit: &mut Visit, session: &Arc<Session>) -> Response {
        let (request, path, fields) = (&mut visit.request, visit.path.as_str(), &visit.fields);
        let api = session.client(visit.api.clone());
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
            (true, "action" | "download") | (false, "terminal")
                if fields.get("key") != session.key =>
            {
                return text(StatusCode::UNAUTHORIZED, "");
            }
            (true, "action") => return Box::pin(self.act(api, session, fields)).await,
            (true, "key") => {
                return text(
                    if fields.get("key") == session.key {
                        StatusCode::OK
                    } else {
                        StatusCode::FORBIDDEN
                    },
                    "",
                );
            }
            (true, "download") => {
                let location = Location::parse(fields.get("view"), fields);
                let Some(location) = location.filter(|location| location.view.has_logs()) else {
                    return not_found(path, &frame(Location::default()));
                };
                let Some(permit) = session.reserve_stream() else {
                    return too_many();
                };
                let api = narrowed(api, session, &location).await;
                let file = log_search::download(&api, &location, session.clone(), permit).await;
                return file.unwrap_or_else(|error| {
                    html(
                        error.status(),
                        views::document(&frame(location), &error.page()),
                    )
                });
            }
            (false, "terminal") => {
                let api = for_service(api, session, fields.get("name")).await;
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
        let api = narrowed(api, session, &location).await;
        let frame = frame(location);
        if streamed.is_some() {
            if fields.get("key") != session.key {
                return text(StatusCode::UNAUTHORIZED, "");
            }
            let open = |permit| live::open(api, frame, session.clone(), permit);
            return session.reserve_stream().map_or_else(too_many, open);
        }
        let page = if self.entrance.is_local() {
            let data = load(&api, &frame).await;
            data.map(|data| Page::Loaded(Box::new(data)))
        } else {
            // The cookie alone must reveal nothing, so the stream brings the content.
            call(api.whoami()).await.map(|_| Page::Loading)
        };
        let (status, page) = match page {
            Ok(page) => (StatusCode::OK, page),
            Err(error) => (error.status(), error.page()),
        };
        html(status, views::document(&frame, &page))
    }
}

/// Selects the project on which a token for several projects acts.
async fn narrowed(api: Client, session: &Session, location: &Location) -> Client {
    match location.view {
        _ if location.is_of_project() => api.with_stack(&location.name),
        View::Logs => for_service(api, session, &location.name).await,
        _ => api,
    }
}

/// Selects the project of a service. If the viewer cannot see that, the next request says so.
async fn for_service(api: Client, session: &Session, name: &str) -> Client {
    if session.viewer.stack.contains(['*', ','])
        && let Ok(service) = call(api.service(name, false)).await
        && let Some(stack) = stack_of(&service.spec.labels)
    {
        return api.with_stack(stack);
    }
    api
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
