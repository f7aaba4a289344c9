//! Answers a node's requests for images. The manager checks access and relays; the content is opaque to it.

use std::{sync::Arc, time::Duration};

use shoal_raft_store::State;
use shoal_transport::{
    session::{ReceiveError, SendError},
    stream::{Stream, read_frame, write_frame},
};
use shoal_types::{
    NodeId,
    wire::{ImageAnswer, ImageRequest, Open},
};
use tokio::{io::AsyncWriteExt as _, time::timeout};

use super::{
    image_sources::{self, ImageGrant},
    port::Port,
};

const MAX_REQUEST_BYTES: usize = 4 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that a follower has to apply the command that assigned the caller's task.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const RELAY_BUFFER_BYTES: usize = 256 << 10;

/// An authorized request for an image in this node's own store.
pub struct ImageRead {
    pub image: String,
    pub grant: ImageGrant,
    pub stream: Stream,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ImageCallError {
    #[error("the node sent no request")]
    NoRequest,
    #[error(transparent)]
    Receive(#[from] ReceiveError),
    #[error(transparent)]
    Send(#[from] SendError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Answers one request of `caller`, or returns it if the image store of this node, `here`, must answer.
pub(crate) async fn serve(
    port: &Port,
    here: NodeId,
    caller: NodeId,
    mut stream: Stream,
) -> Result<Option<ImageRead>, ImageCallError> {
    let request = read_frame::<ImageRequest>(&mut stream, MAX_REQUEST_BYTES);
    let request = timeout(REQUEST_TIMEOUT, request).await;
    let request = request.map_err(|_elapsed| ImageCallError::NoRequest)??;
    let (image, from) = match request.ok_or(ImageCallError::NoRequest)? {
        ImageRequest::Sources { image } => (image, None),
        ImageRequest::Read { image, from } => (image, Some(from)),
    };
    let Some((state, grant)) = wait_for_grant(port, caller, &image).await else {
        return refuse(stream, "no task on this node uses the image").await;
    };
    match from {
        None => {
            let sources =
                image_sources::sources(&state, caller, &image, &grant, here, &mut rand::rng());
            finish(stream, ImageAnswer::Sources(sources)).await
        }
        Some(from) if from == here => {
            write_frame(&mut stream, &ImageAnswer::Connected).await?;
            Ok(Some(ImageRead {
                image,
                grant,
                stream,
            }))
        }
        // A worker serves its store without asking a registry, so that would skip the check of the credentials.
        Some(_) if matches!(grant, ImageGrant::Registry { .. }) => {
            refuse(stream, "only managers serve the images of a registry").await
        }
        Some(from) => {
            drop(state);
            let Some(mut holder) = port.hub.open_stream(from, Open::Image { image }).await else {
                return refuse(stream, "the node is not connected to the leader").await;
            };
            write_frame(&mut stream, &ImageAnswer::Connected).await?;
            let size = RELAY_BUFFER_BYTES;
            tokio::io::copy_bidirectional_with_sizes(&mut stream, &mut holder, size, size).await?;
            Ok(None)
        }
    }
}

async fn wait_for_grant(
    port: &Port,
    caller: NodeId,
    image: &str,
) -> Option<(Arc<State>, ImageGrant)> {
    let mut states = port.store.watch();
    let granted = async {
        loop {
            let state = states.borrow_and_update().clone();
            if let Some(grant) = image_sources::grant(&state, caller, image) {
                return Some((state, grant));
            }
            states.changed().await.ok()?;
        }
    };
    timeout(CATCH_UP_TIMEOUT, granted).await.ok()?
}

async fn refuse(stream: Stream, reason: &str) -> Result<Option<ImageRead>, ImageCallError> {
    let reason = reason.to_owned();
    finish(stream, ImageAnswer::Refused { reason }).await
}

async fn finish(
    mut stream: Stream,
    answer: ImageAnswer,
) -> Result<Option<ImageRead>, ImageCallError> {
    write_frame(&mut stream, &answer).await?;
    stream.shutdown().await?;
    Ok(None)
}
