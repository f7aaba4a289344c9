//! Signs viewers in and out, and finds the session of a request.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use http::{Method, StatusCode, header, request::Parts};
use parking_lot::Mutex;
use shoal_api_types::{
    client::Client,
    wire::{AccessToken, Identity},
};
use tokio::{sync::Semaphore, time::Instant};

use super::{
    attempts::Attempts,
    guard::{self, header_text},
    live,
    load::call,
    provider::{self, Gate},
    response::{Response, html, redirect, text, with},
    sessions::{self, Session, Sessions},
};
use crate::{
    location::Location,
    query::Fields,
    views::{self, Frame, Page, SignIn},
};

/// Limits the requests to the provider that anonymous clients can cause at once.
static PROVIDER_CALLS: Semaphore = Semaphore::const_new(32);

pub(super) enum Access {
    /// Viewers sign in with a token, over HTTPS.
    Tokens,
    /// Viewers sign in with the provider or a token, at the page's host name. Each gets a login.
    Team(Arc<dyn Gate>),
    /// One viewer signs in with a link, over HTTP on the loopback interface. The link's code is removed when it is used.
    Link(Mutex<HashMap<String, Identity>>),
}

/// A request, with its form or query.
pub(super) struct Visit {
    pub(super) request: Parts,
    /// Relative to [`Entrance::base`].
    pub(super) path: String,
    pub(super) fields: Fields,
    pub(super) api: Client,
    pub(super) client: IpAddr,
}

pub(super) struct Entrance {
    /// The path of the overview, with a slash at both ends.
    pub(super) base: String,
    access: Access,
    sessions: Sessions,
    attempts: Attempts,
}

impl Entrance {
    pub(super) fn new(base: String, access: Access) -> Self {
        Self {
            base,
            access,
            sessions: Sessions::default(),
            attempts: Attempts::default(),
        }
    }

    pub(super) fn is_local(&self) -> bool {
        matches!(self.access, Access::Link(_))
    }

    pub(super) fn gate(&self) -> Option<&dyn Gate> {
        match &self.access {
            Access::Team(gate) => Some(&**gate),
            _ => None,
        }
    }

    /// Returns the viewer's session, or else the response to the request.
    pub(super) async fn admit(&self, visit: &Visit) -> Result<Arc<Session>, Response> {
        let is_post = visit.request.method == Method::POST;
        match (&self.access, is_post, visit.path.as_str()) {
            (Access::Tokens | Access::Team(_), true, "sign-in")
            | (Access::Team(_), false, "login" | "callback") => {
                return Err(Box::pin(self.sign_in(visit)).await);
            }
            _ => {}
        }

        match (
            &self.access,
            self.session(visit).await?,
            visit.path.as_str(),
        ) {
            (_, Some(_), "sign-in") => Err(redirect("./")),
            (_, session, "sign-out") if is_post => Err(self.sign_out(visit, session).await),
            (_, Some(session), _) => Ok(session),
            (Access::Link(codes), None, "sign-in")
                if let Some(viewer) = codes.lock().remove(visit.fields.get("code")) =>
            {
                // After a redirect, the browser would withhold the cookie if another site had shown the link.
                let session = self.sessions.open(viewer, None);
                let target = format!("0; url=./#key={}", session.key);
                let opened = with(
                    text(StatusCode::OK, "Opening Shoal…"),
                    header::REFRESH,
                    &target,
                );
                Err(self.with_cookie(opened, &session.id))
            }
            (_, None, _) => Err(self.refuse(visit, None, None)),
        }
    }

    async fn session(&self, visit: &Visit) -> Result<Option<Arc<Session>>, Response> {
        let ids = || guard::cookies(&visit.request, self.cookie());
        let known = ids().find_map(|id| self.sessions.find(id));
        let (None, Some(id), Some(_)) = (&known, ids().next(), self.gate()) else {
            return Ok(known);
        };

        // Another manager may have opened the session. Only the page's script has its key.
        if let Some(location) = Location::parse(&visit.path, &visit.fields) {
            return Err(html(
                StatusCode::OK,
                views::document(
                    &Frame {
                        location,
                        ..Frame::default()
                    },
                    &Page::Loading,
                ),
            ));
        }
        let Some((login, key)) = sessions::login_of(id, visit.fields.get("key")) else {
            return Ok(None);
        };
        if !self.attempts.admit(visit.client, Instant::now()) {
            return Err(self.too_many());
        }

        let viewer = match call(visit.api.clone().with_token(&login).whoami()).await {
            Err(error) if error.status() == StatusCode::UNAUTHORIZED => return Ok(None),
            viewer => viewer,
        };
        self.attempts.forgive(visit.client);
        let viewer = viewer
            .map_err(|error| html(error.status(), views::notice(false, &error.to_string())))?;
        Ok(Some(self.sessions.open_login(viewer, login, key)))
    }

    async fn sign_in(&self, visit: &Visit) -> Response {
        let Visit {
            request,
            fields,
            client,
            ..
        } = visit;
        // Another site must not use up the attempts of its visitors.
        if visit.path == "login" && guard::is_from_elsewhere(request) {
            return redirect("./");
        }
        if visit.path == "callback"
            && let Err(error) = provider::attempt(request, fields)
        {
            return self.page(Some(&format!("Failed to sign in: {error}")));
        }
        if !self.attempts.admit(*client, Instant::now()) {
            return self.too_many();
        }

        let referrer = Location::of_url(header_text(request, header::REFERER));
        let result = async {
            let (token, next) = if let Some(gate) = self.gate().filter(|_| visit.path != "sign-in")
            {
                let _permit = PROVIDER_CALLS
                    .try_acquire()
                    .map_err(|_| "too many people are signing in: try again")?;
                if visit.path == "login" {
                    return provider::begin(gate, &referrer).await;
                }

                let admitted = provider::finish(gate, request, fields, *client).await?;
                self.attempts.forgive(*client);
                admitted
            } else {
                (self.pasted_token(visit).await?, referrer)
            };

            let viewer = call(visit.api.clone().with_token(&token).whoami())
                .await
                .map_err(|error| error.to_string())?;
            self.attempts.forgive(*client);
            let session = match self.gate() {
                Some(_) => self.sessions.open_login(viewer, token, rand::random()),
                None => self.sessions.open(viewer, Some(token)),
            };
            Ok(self.with_cookie(
                redirect(&format!("{next}#key={}", session.key)),
                &session.id,
            ))
        };
        result
            .await
            .unwrap_or_else(|error: String| self.page(Some(&format!("Failed to sign in: {error}"))))
    }

    /// At the host name, a login replaces the token, so that no browser holds a lasting secret.
    async fn pasted_token(&self, visit: &Visit) -> Result<AccessToken, String> {
        let parse = |text: &str| {
            text.parse()
                .map_err(|_| "this is not a complete token. A token starts with shoal_".to_owned())
        };
        let token = parse(visit.fields.get("token"))?;
        if self.gate().is_none() {
            return Ok(token);
        }

        let login = call(visit.api.clone().with_token(&token).create_login()).await;
        parse(&login.map_err(|error| error.to_string())?.token.0)
    }

    async fn sign_out(&self, visit: &Visit, session: Option<Arc<Session>>) -> Response {
        let mut response = redirect("./");
        if let Some(session) = session {
            self.sessions.close(&session);
            if self.gate().is_some() {
                let ending = call(session.client(visit.api.clone()).end_login());
                if let Err(error) = ending.await
                    && error.status() != StatusCode::UNAUTHORIZED
                {
                    response = self.page(Some(&format!("This browser is signed out, but the cluster failed to end its login: {error}")));
                }
            }
        }
        self.with_cookie(response, "")
    }

    /// Ends the viewer's session, and asks them to sign in.
    pub(super) fn refuse(
        &self,
        visit: &Visit,
        session: Option<&Session>,
        reason: Option<&str>,
    ) -> Response {
        if let Some(session) = session {
            self.sessions.close(session);
        }

        let is_stream = visit.path.starts_with("stream/");
        let response = if is_stream {
            live::only("signed-out")
        } else {
            self.page(reason)
        };
        // With the cookie, the browser would get the page's script again, and reload forever.
        if self.gate().is_some() && (is_stream || session.is_some()) {
            self.with_cookie(response, "")
        } else {
            response
        }
    }

    fn too_many(&self) -> Response {
        let mut response = self.page(Some(
            "There were too many attempts to sign in. Wait for a minute.",
        ));
        *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
        with(response, header::RETRY_AFTER, "60")
    }

    fn page(&self, error: Option<&str>) -> Response {
        let issuer = self.gate().and_then(Gate::issuer);
        let provider = issuer.as_ref().and_then(|url| url.split('/').nth(2));
        let page = if self.is_local() {
            SignIn::LinkUsed
        } else {
            SignIn::Token { error, provider }
        };
        html(StatusCode::UNAUTHORIZED, views::sign_in(page))
    }

    /// Browsers let no other host, not even a sibling domain, set a cookie that starts with `__Host-`.
    fn cookie(&self) -> &'static str {
        if self.gate().is_some() {
            "__Host-shoal-session"
        } else {
            "shoal-session"
        }
    }

    /// Sets the session cookie, or removes it if `id` is empty.
    fn with_cookie(&self, response: Response, id: &str) -> Response {
        let (path, attributes) = match self.access {
            Access::Tokens => (&*self.base, "SameSite=Strict; Secure"),
            // The browser returns from the provider's site. The cookie alone reveals nothing.
            Access::Team(_) => ("/", "SameSite=Lax; Secure"),
            Access::Link(_) => (&*self.base, "SameSite=Strict"),
        };
        let removal = if id.is_empty() { "; Max-Age=0" } else { "" };
        with(
            response,
            header::SET_COOKIE,
            &format!(
                "{}={id}; Path={path}; HttpOnly; {attributes}{removal}",
                self.cookie()
            ),
        )
    }
}
