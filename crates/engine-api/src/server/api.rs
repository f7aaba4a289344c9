//! The entry point for requests.

use std::sync::{Arc, atomic::AtomicBool};

use axum::{extract::Request, response::Response};
use http::{HeaderValue, StatusCode, header};
use shoal_types::object::Grant;
use shoal_web::Site;

use super::{
    access::{
        audit::Peer,
        auth::{Caller, Origin},
        last_use,
        token_client::TokenClient,
    },
    backend::Backend,
    route::Route,
    router::Router,
    routes, version,
};
use crate::swarm::BoxDuplex;

/// The API as served to one kind of caller. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("Api")]
pub struct Api {
    router: Router,
    caller: Caller,
    /// If set, each request needs a token, which replaces `caller`.
    tokens: Option<Arc<TokenClient>>,
    pub(super) peer: Peer,
    uses: Arc<last_use::Reports>,
    /// The web page, on the ports for tokens and for the routers.
    pub(super) site: Option<Site>,
}

impl Api {
    /// Creates the API for clients. Requests about the cluster are forwarded to the leader.
    pub fn new(backend: Backend) -> Self {
        Self::of(&backend, Origin::Client, routes::table::routes())
    }

    /// Creates the API for requests that other managers forward. If a request needs the leader and this node is not the leader,
    /// the request has no effect and fails with 503 and the header `X-Shoal-Not-Leader: 1`.
    pub fn for_managers(backend: Backend) -> Self {
        Self::of(&backend, Origin::Manager, routes::table::routes())
    }

    /// Creates the API for `--metrics-addr`. Its clients are not authenticated, so it has only `/metrics` and `/health`.
    pub fn for_metrics(backend: Backend) -> Self {
        let mut routes = routes::table::routes();
        routes.retain(|route| matches!(route.path, "/metrics" | "/health"));
        Self::of(&backend, Origin::Client, routes).with_grant(Grant::DISCOVER)
    }

    /// Limits the callers to `grant`, also on the nodes that their requests are forwarded to.
    #[must_use]
    pub fn with_grant(mut self, grant: Grant) -> Self {
        self.caller = Caller::new(self.caller.origin, grant);
        self
    }

    /// Serves the cluster's own deployment of `stack`, which has the access of `grant`.
    #[must_use]
    pub fn for_follower(mut self, job: &shoal_types::unattended::Job, grant: Grant) -> Self {
        self.caller = Caller::follower(job.caller(), grant);
        self
    }

    /// Names the client of a connection in the audit log.
    #[must_use]
    pub fn with_peer(mut self, peer: Peer) -> Self {
        self.peer = peer;
        self
    }

    /// Returns the API for one connection whose requests need a token, and the stream on which to serve it.
    pub(super) fn for_token_client(&self, io: BoxDuplex) -> (Self, BoxDuplex) {
        let membership = self.router.backend().membership.clone();
        let (client, io) = TokenClient::open(membership, io);
        let mut api = self.clone();
        api.tokens = Some(client);
        (api, io)
    }

    /// Returns whether the connection has shown a valid token, if it needs one.
    pub(super) fn authenticated(&self) -> Option<Arc<AtomicBool>> {
        Some(self.tokens.as_ref()?.authenticated.clone())
    }

    pub(super) fn backend(&self) -> &Backend {
        self.router.backend()
    }

    fn of(backend: &Backend, origin: Origin, routes: Vec<Route>) -> Self {
        Self {
            router: Router::new(backend, routes),
            caller: Caller::new(origin, Grant::ADMIN),
            tokens: None,
            peer: Peer::Unknown,
            uses: Arc::default(),
            site: None,
        }
    }

    pub(super) async fn answer(&self, mut request: Request) -> Response {
        request.extensions_mut().insert(self.peer);
        let caller = match (&self.tokens, self.caller.origin) {
            (Some(client), _) => Some(client.authenticate(request.headers()).await),
            (None, Origin::Manager) => Caller::forwarded(request.headers()),
            (None, Origin::Client) => None,
        };
        let caller = caller.unwrap_or_else(|| self.caller.clone());
        if self.tokens.is_some()
            && let Some(report) = self.uses.due(&*self.backend().membership, &caller)
        {
            let (router, caller) = (self.router.clone(), caller.clone());
            tokio::spawn(async move {
                version::negotiate(report, |request| router.call(caller, request)).await
            });
        }

        let mut response =
            version::negotiate(request, |request| self.router.call(caller, request)).await;
        if self.tokens.is_some() && response.status() == StatusCode::UNAUTHORIZED {
            // Each further attempt costs the client a TLS handshake.
            let headers = response.headers_mut();
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}
