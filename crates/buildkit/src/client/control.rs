//! Calls the builder of a daemon (`moby.buildkit.v1.Control`).

use http::HeaderMap;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::TokioExecutor;

use super::Hijacked;
use crate::buildkit::{
    grpc::{self, Body, Call, Messages, Status, encode},
    messages::{SolveRequest, SolveResponse, StatusRequest},
};

/// A connection of `POST /grpc`. Closing it cancels its builds.
pub struct Builder(SendRequest<Body>);

impl Builder {
    pub async fn over(connection: Hijacked) -> hyper::Result<Self> {
        let mut settings = http2::Builder::new(TokioExecutor::new());
        settings
            .initial_connection_window_size(grpc::CONNECTION_WINDOW)
            .initial_stream_window_size(grpc::STREAM_WINDOW)
            // An error comes with the text of the Dockerfile.
            .max_header_list_size(32 << 20);
        let (calls, driver) = settings.handshake(connection.0.into_inner()).await?;
        // Calls say when the connection is lost.
        tokio::spawn(driver);
        Ok(Self(calls))
    }

    /// Builds, and returns when the result is where the request wants it.
    pub async fn solve(&self, request: &SolveRequest) -> Result<SolveResponse, Status> {
        Call::ask(self.0.clone(), "/moby.buildkit.v1.Control/Solve", request).await
    }

    /// The progress of a build, as `StatusResponse`s. They end with the build.
    pub async fn status(&self, reference: &str) -> Result<Messages, Status> {
        let first = encode(&StatusRequest {
            reference: reference.to_owned(),
        });
        let method = "/moby.buildkit.v1.Control/Status";
        let call = Call::begin(self.0.clone(), method, HeaderMap::new(), Some(first));
        Ok(call.await?.messages)
    }
}
