//! The entry point for requests.

use axum::{extract::Request, response::Response};

use super::{
    auth::{Caller, Origin, Permission},
    backend::Backend,
    router::Router,
    routes, version,
};

/// The API as served to one kind of caller. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    router: Router,
    caller: Caller,
}

impl Api {
    /// Creates the API for clients. Requests about the cluster are forwarded to the leader.
    pub fn new(backend: Backend) -> Self {
        Self::for_origin(&backend, Origin::Client)
    }

    /// Creates the API for requests that other managers forward. If a request needs the leader and this node is not the leader,
    /// the request has no effect and fails with 503 and the header `X-Shoal-Not-Leader: 1`.
    pub fn for_managers(backend: Backend) -> Self {
        Self::for_origin(&backend, Origin::Manager)
    }

    /// Creates the API for `--metrics-addr`. Its clients are not authenticated, so it has only `/metrics` and `/health`.
    pub fn for_metrics(backend: Backend) -> Self {
        let mut routes = routes::table::routes();
        routes.retain(|route| matches!(route.path, "/metrics" | "/health"));
        Self {
            router: Router::new(&backend, routes),
            caller: Caller {
                origin: Origin::Client,
                granted: Permission::Inspect,
            },
        }
    }

    /// Rejects, with 403, the requests that need more than `granted`.
    #[must_use]
    pub fn restricted_to(mut self, granted: Permission) -> Self {
        self.caller.granted = granted;
        self
    }

    fn for_origin(backend: &Backend, origin: Origin) -> Self {
        let granted = Permission::Admin;
        Self {
            router: Router::new(backend, routes::table::routes()),
            caller: Caller { origin, granted },
        }
    }

    pub(super) async fn answer(&self, request: Request) -> Response {
        version::negotiate(request, |request| self.router.call(self.caller, request)).await
    }
}

impl std::fmt::Debug for Api {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Api")
    }
}
