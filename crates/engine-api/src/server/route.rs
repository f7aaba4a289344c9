//! One entry of the route table.

use std::sync::Arc;

use axum::{
    extract::{FromRequestParts, Path, Request},
    response::{IntoResponse, Response},
};
use futures_util::future::BoxFuture;
use http::{Method, request::Parts};

use super::{
    access::{
        auth::{Caller, Permission},
        subject::{self, Subject},
    },
    backend::Backend,
    error::{ApiError, ApiResult},
};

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
    /// [`LeaderRequest`](super::forward::leader_proxy::LeaderRequest) request extension.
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
    pub(super) subject: Subject,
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
            subject: Subject::AllStacks,
            handler: Handler::new(handler),
        }
    }

    /// Opens the route to callers that are limited to one stack.
    ///
    /// The check of a stored object precedes the handler on the leader, because a follower may not know the object yet. The
    /// check of a container's volumes precedes the handler on the container's node.
    pub(super) fn about(mut self, subject: Subject) -> Self {
        self.subject = subject;
        let enters = subject == Subject::Container && self.permission == Permission::Exec;
        if !subject.is_stored() && !enters {
            return self;
        }
        let (inner, permission) = (self.handler, self.permission);
        self.handler = Handler(Arc::new(
            move |backend: Backend, request: Request| -> BoxFuture<'static, Response> {
                let inner = inner.clone();
                Box::pin(async move {
                    let (mut parts, body) = request.into_parts();
                    match check_object(&backend, &mut parts, permission, subject).await {
                        Ok(()) => inner.call(&backend, Request::from_parts(parts, body)).await,
                        Err(error) => error.into_response(),
                    }
                })
            },
        ));
        self
    }
}

async fn check_object(
    backend: &Backend,
    parts: &mut Parts,
    permission: Permission,
    subject: Subject,
) -> ApiResult<()> {
    let caller = Caller::from_request_parts(parts, &()).await?;
    if caller.stack().is_none() {
        return Ok(());
    }
    let reference = Path::<String>::from_request_parts(parts, &()).await;
    let Path(reference) = reference.map_err(|error| ApiError::bad_request(error.to_string()))?;
    if subject == Subject::Container {
        return subject::check_volumes(backend, &caller, &reference).await;
    }
    let state = backend.manager()?.basis().await?;
    subject::check_stored(&state, &caller, permission, subject, &reference)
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
