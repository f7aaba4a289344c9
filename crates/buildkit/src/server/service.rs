//! The entry points of the server, and the dispatch of gRPC calls.

use futures_util::{Stream, future::maybe_done, stream};
use http::HeaderMap;
use shoal_build::BuildError;
use tokio::io::{AsyncRead, AsyncWriteExt};

use super::{
    cache, control, frontend, remote,
    session::{METADATA_MAX, PIPE_SIZE},
    state::Server,
};
use crate::{
    grpc::{self, Messages, Request, Response, Status, Transport, chunks, respond, respond_stream},
    messages::{Empty, SolveRequest, SolveResponse, StatusResponse},
    metadata, protocol,
};

/// An event of a build that was started with [`Server::solve`].
pub enum Update {
    Progress(StatusResponse),
    /// The last event.
    Finished(Result<SolveResponse, Status>),
}

impl Server {
    /// Serves a client's calls until it closes the connection.
    pub async fn serve(self, transport: impl Transport) {
        let handler = move |request| self.clone().handle(request);
        if let Err(error) = grpc::serve(transport, METADATA_MAX, handler).await {
            // Clients probe for a builder, and close the connection without sending a byte.
            tracing::debug!(%error, "a build client closed its connection early");
        }
    }

    /// Makes a client's session available to builds until the client closes it. `headers` are the headers of the request that
    /// opened the session.
    pub async fn attach_session(self, headers: HeaderMap, transport: impl Transport) {
        let id = metadata::get(&headers, protocol::SESSION_ID);
        let shared_key = metadata::get(&headers, protocol::SHARED_KEY);
        self.sessions.attach(id, shared_key, transport).await;
    }

    /// Receives a tar archive as the context of the build `reference`.
    pub async fn upload(
        &self,
        reference: &str,
        archive: impl AsyncRead + Unpin + Send + 'static,
    ) -> Result<(), BuildError> {
        let receiving = shoal_build::receive_context(self.engine.images(), archive);
        self.uploads.store(reference, receiving).await
    }

    /// Runs a build for a client that has no gRPC connection. Dropping the stream cancels the build.
    pub fn solve(&self, request: SolveRequest) -> impl Stream<Item = Update> + Send + use<> {
        let build = self.builds.get(&request.reference);
        let (server, progress) = (self.clone(), build.progress.clone());
        let solving = Box::pin(maybe_done(async move {
            // The select is biased so that `solve` is polled at least once. If `solve` were dropped without being polled, the
            // progress stream would never end.
            tokio::select! {
                biased;
                result = control::solve(&server, request) => result,
                () = build.cancelled() => Err(Status::new(Status::CANCELLED, "the build was cancelled")),
            }
        }));
        stream::unfold(Some((progress, solving)), |state| async {
            let (progress, mut solving) = state?;
            let message = tokio::select! {
                biased;
                message = progress.next() => message,
                () = &mut solving => progress.next().await,
            };
            if let Some(message) = message {
                return Some((Update::Progress(message), Some((progress, solving))));
            }
            solving.as_mut().await;
            Some((Update::Finished(solving.as_mut().take_output()?), None))
        })
    }

    /// Cancels a build that was started with [`Server::solve`].
    pub fn cancel(&self, reference: &str) {
        self.builds.cancel(reference);
    }

    async fn handle(self, request: Request) -> Result<Response, Status> {
        let Request {
            method,
            metadata: headers,
            messages,
        } = request;
        let build = || {
            self.builds
                .get(&metadata::get(&headers, protocol::BUILD_ID))
        };
        if matches!(method.as_str(), protocol::DISK_USAGE | protocol::PRUNE) {
            self.require_admin("list or prune the build cache")?;
        }
        Ok(match method.as_str() {
            protocol::LIST_WORKERS => respond(&control::workers(&self).await),
            protocol::INFO => respond(&control::info()),
            protocol::SOLVE => respond(&control::solve(&self, messages.one().await?).await?),
            protocol::STATUS => control::status(&self, messages.one().await?).await?,
            protocol::DISK_USAGE => respond(&cache::usage(&self, messages.one().await?).await?),
            protocol::PRUNE => cache::prune(&self, messages.one().await?).await?,
            protocol::SESSION => self.tunnel_session(headers, messages),
            protocol::GATEWAY_PING => respond(&frontend::capabilities()),
            protocol::GATEWAY_SOLVE => {
                respond(&frontend::solve(&self, &build(), messages.one().await?).await?)
            }
            protocol::GATEWAY_RETURN => {
                let (build, result) = (build(), messages.one().await?);
                // Wait for `Solve`, because this call may arrive first.
                build.request().await?;
                build.set_gateway_result(result);
                respond(&Empty {})
            }
            protocol::GATEWAY_STAT_FILE => {
                respond(&remote::stat(&build(), &messages.one().await?)?)
            }
            protocol::GATEWAY_READ_FILE => {
                respond(&remote::read(&build(), &messages.one().await?)?)
            }
            // There is nothing to evaluate, because each result is already built when it is returned.
            protocol::GATEWAY_EVALUATE => respond(&Empty {}),
            method => return Err(Status::unsupported(method)),
        })
    }

    /// Attaches a session whose bytes are carried by the messages of a call.
    fn tunnel_session(self, headers: HeaderMap, mut messages: Messages) -> Response {
        let (session, tunnel) = tokio::io::duplex(PIPE_SIZE);
        let (reader, mut writer) = tokio::io::split(tunnel);
        tokio::spawn(self.attach_session(headers, session));
        tokio::spawn(async move {
            let _ = messages.copy_to(&mut writer).await;
            // Closing the writer ends the session. That ends the response, which the client is waiting for.
            let _ = writer.shutdown().await;
        });
        respond_stream(chunks(reader))
    }
}
