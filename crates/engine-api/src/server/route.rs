//! One entry of the route table.

use std::sync::Arc;

use axum::{extract::Request, response::Response};
use futures_util::future::BoxFuture;
use http::Method;

use super::{auth::Permission, backend::Backend};

/// Selects the node that serves a client's request.
pub(super) enum Scope {
    /// The node that receives the request.
    Node,
    /// The node that runs the container named by `{id}`.
    Container,
    /// The node that runs the exec process named by `{id}`.
    ExecProcess,
    /// The node that has the volume named by `{name}`, or the node in the query parameter `node`.
    Volume,
    /// The node in the query parameter `node`, or else the node that receives the request.
    SelectedNode,
    /// The leader. Without a quorum, any manager serves reads from its own copy of the state.
    Cluster,
    /// The leader, even for reads, because only the leader is connected to the agents.
    Leader,
    /// The receiving node runs this handler. It can forward the request to the leader's handler through the
    /// [`LeaderRequest`](super::leader_proxy::LeaderRequest) request extension.
    NodeAndCluster(Handler),
}

/// An API endpoint.
pub(super) struct Route {
    /// `GET` also matches `HEAD`, unless the table has a `HEAD` route for the path.
    pub(super) method: Method,
    /// The path without the version prefix. `{x}` matches one segment, `{*name}` one or more.
    pub(super) path: &'static str,
    pub(super) scope: Scope,
    pub(super) permission: Permission,
    pub(super) handler: Handler,
}

impl Route {
    pub(super) fn new<T: 'static>(
        method: Method,
        path: &'static str,
        scope: Scope,
        permission: Permission,
        handler: impl axum::handler::Handler<T, Backend>,
    ) -> Self {
        Self {
            method,
            path,
            scope,
            permission,
            handler: Handler::new(handler),
        }
    }
}

/// A type-erased axum handler.
#[derive(Clone)]
pub(super) struct Handler(Arc<HandlerFn>);

type HandlerFn = dyn Fn(Backend, Request) -> BoxFuture<'static, Response> + Send + Sync;

impl Handler {
    pub(super) fn new<T: 'static>(handler: impl axum::handler::Handler<T, Backend>) -> Self {
        Self(Arc::new(move |backend, request| {
            Box::pin(handler.clone().call(request, backend))
        }))
    }

    pub(super) fn call(&self, backend: &Backend, request: Request) -> BoxFuture<'static, Response> {
        (self.0)(backend.clone(), request)
    }
}
