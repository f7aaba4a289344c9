//! Connects a manager's authorized image requests to this node's image store.

use shoal_engine::image::peer::{Access, PeerServer};
use shoal_manager::{ImageGrant, Manager};
use shoal_transport::stream::Stream;
use shoal_types::{NodeId, text::error_chain};
use tracing::debug;

/// Serves one connection of `caller` with the purpose `Image`.
pub(super) async fn serve(manager: Manager, server: PeerServer, caller: NodeId, stream: Stream) {
    let Some(read) = manager.serve_image(caller, stream).await else {
        return;
    };
    let access = match read.grant {
        ImageGrant::Cluster => Access::Stored,
        ImageGrant::Registry { auth } => Access::Registry { auth },
        ImageGrant::Granted { auth } => Access::Granted { auth },
    };
    if let Err(error) = server
        .serve(&read.image, access, Box::new(read.stream))
        .await
    {
        let error = error_chain(&error);
        debug!(node.id = %caller, image = read.image, error, "failed to send an image to a node");
    }
}
