//! Calls a daemon's builder (`moby.buildkit.v1.Control`).

use crate::{
    grpc::{Channel, Messages, Status, Transport},
    messages::{SolveRequest, SolveResponse, StatusRequest},
    protocol,
};

/// The size limit of response metadata. It is large because error details quote the whole Dockerfile.
const METADATA_MAX: u32 = 32 << 20;

/// A connection to `POST /grpc`. Closing it cancels its builds.
pub struct Builder(Channel);

impl Builder {
    pub async fn connect(transport: impl Transport) -> hyper::Result<Self> {
        let (channel, connection) = Channel::connect(transport, METADATA_MAX).await?;
        // The result is ignored, because each call reports a lost connection itself.
        tokio::spawn(connection);
        Ok(Self(channel))
    }

    /// Runs a build. Returns when the result has been exported.
    pub async fn solve(&self, request: &SolveRequest) -> Result<SolveResponse, Status> {
        self.0.unary(protocol::SOLVE, request).await
    }

    /// Returns the progress of a build as a stream of `StatusResponse` messages. The stream ends when the build ends.
    pub async fn status(&self, reference: &str) -> Result<Messages, Status> {
        let reference = reference.to_owned();
        self.0
            .request(protocol::STATUS, &StatusRequest { reference })
            .await
    }
}
