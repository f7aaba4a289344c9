//! Fetches images from other nodes, through the managers.

use std::{io, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use shoal_engine::image::{
    Image, ImageStore, Progress, ProgressSink, PullError, RegistryAuth,
    peer::{self, Peer, PeerStream},
};
use shoal_transport::{
    dial::{DialError, Dialer},
    session::{ReceiveError, SendError},
    stream::{Stream, read_frame, write_frame},
};
use shoal_types::{
    text::error_chain,
    wire::{ImageAnswer, ImageFetch, ImageRequest, ImageSource, Purpose},
};
use tokio::{
    sync::{broadcast, watch},
    time::timeout,
};

/// The time to wait for a session, and for the leader's list of sources.
const SOURCES_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_ANSWER_BYTES: usize = 64 << 10;
/// A fetch that falls behind by more progress lines skips the oldest.
const PROGRESS_BACKLOG: usize = 64;

#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("timed out asking the leader which nodes have the image")]
    Timeout,
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error(transparent)]
    Send(#[from] SendError),
    #[error(transparent)]
    Receive(#[from] ReceiveError),
    #[error("the manager sent no valid answer")]
    NoAnswer,
    #[error("the manager refused the request: {reason}")]
    Refused { reason: String },
    #[error("no other node has the image: build or load it again on a manager")]
    NoSource,
    #[error(transparent)]
    Transfer(#[from] peer::FetchError),
    #[error("the service's registry credentials are invalid")]
    Credentials,
    #[error(transparent)]
    Pull(Box<PullError>),
}

impl FetchError {
    /// Names the nodes that must answer for the fetch to succeed, or returns `None` if waiting would not help.
    pub(crate) fn awaited_nodes(&self) -> Option<String> {
        match self {
            Self::Timeout | Self::Dial(_) | Self::Send(_) | Self::Receive(_) | Self::NoAnswer => {
                Some("the leader".to_owned())
            }
            Self::Transfer(error) => {
                let nodes = error.unreachable_peers();
                (!nodes.is_empty()).then(|| nodes.join(", "))
            }
            Self::Refused { .. } | Self::NoSource | Self::Credentials | Self::Pull(_) => None,
        }
    }
}

/// The images of the other nodes. Clones share their state.
#[derive(Clone)]
pub(crate) struct ClusterImages {
    store: ImageStore,
    /// The progress of all fetches, by reference. Only one fetch transfers each layer, but every task must report it.
    progress: broadcast::Sender<(String, Progress)>,
    /// Set while the agent has a session with a leader that serves images.
    pub(crate) dialer: watch::Sender<Option<Dialer>>,
}

impl ClusterImages {
    pub(crate) fn new(store: ImageStore) -> Self {
        let dialer = watch::Sender::new(None);
        Self {
            store,
            progress: broadcast::Sender::new(PROGRESS_BACKLOG),
            dialer,
        }
    }

    /// Returns whether a manager can be asked to pull this image from its registry.
    pub(crate) fn can_pull(&self, reference: &str) -> bool {
        self.dialer.borrow().is_some() && peer::is_shareable(reference)
    }

    /// Fetches the image `reference`, which must include a digest, from other nodes, or repairs it. This node contacts no
    /// registry. Dropping the future cancels the fetch.
    pub(crate) async fn fetch(
        &self,
        reference: &str,
        progress: ProgressSink,
    ) -> Result<Arc<Image>, FetchError> {
        let sources = timeout(SOURCES_TIMEOUT, self.sources(reference)).await;
        let sources = sources.map_err(|_elapsed| FetchError::Timeout)??;
        if sources.is_empty() {
            return Err(FetchError::NoSource);
        }
        let peers = sources.iter().map(|source| source as &dyn Peer).collect();
        let (sender, name) = (self.progress.clone(), reference.to_owned());
        let mut lines = sender.subscribe();
        let shared = ProgressSink::new(move |line| drop(sender.send((name.clone(), line))));
        let mut fetch = self.store.fetch(reference, peers, shared);
        loop {
            // Cancel-safe: the fetch is polled again.
            let received = tokio::select! {
                fetched = &mut fetch => return Ok(fetched?),
                received = lines.recv() => received,
            };
            if let Ok((name, line)) = received
                && name == reference
            {
                progress.send(line);
            }
        }
    }

    /// Stores an image ahead of its task, from the sources that the task would use.
    pub(crate) async fn prefetch(&self, request: &ImageFetch) -> Result<(), FetchError> {
        let (name, quiet) = (request.image.as_str(), ProgressSink::default);
        if self.store.get(name).is_ok() {
            return Ok(());
        }
        if request.is_cluster_image {
            return self.fetch(name, quiet()).await.map(drop);
        }
        if self.can_pull(name) && self.fetch(name, quiet()).await.is_ok() {
            return Ok(());
        }
        let auth = RegistryAuth::from_header(request.registry_auth.as_deref().unwrap_or_default());
        let auth = auth.map_err(|_invalid| FetchError::Credentials)?;
        let pulled = self.store.pull_for_task(name, auth, quiet()).await;
        pulled.map_err(|error| FetchError::Pull(Box::new(error)))?;
        Ok(())
    }

    async fn sources(&self, reference: &str) -> Result<Vec<Source>, FetchError> {
        let mut dialers = self.dialer.subscribe();
        let dialer = dialers
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|dialer| dialer.clone());
        let dialer = dialer.ok_or(DialError::NoSession)?;
        let mut stream = dialer.dial_for(Purpose::Image).await?;
        let image = reference.to_owned();
        let ImageAnswer::Sources(nodes) = ask(&mut stream, ImageRequest::Sources { image }).await?
        else {
            return Err(FetchError::NoAnswer);
        };
        let sources = nodes.into_iter().map(|node| Source {
            dialer: dialer.clone(),
            image: reference.to_owned(),
            node,
        });
        Ok(sources.collect())
    }
}

async fn ask(stream: &mut Stream, request: ImageRequest) -> Result<ImageAnswer, FetchError> {
    write_frame(stream, &request).await?;
    match read_frame::<ImageAnswer>(stream, MAX_ANSWER_BYTES).await? {
        Some(ImageAnswer::Refused { reason }) => Err(FetchError::Refused { reason }),
        answer => answer.ok_or(FetchError::NoAnswer),
    }
}

/// One node's copy of an image.
struct Source {
    dialer: Dialer,
    image: String,
    node: ImageSource,
}

impl Source {
    async fn open(&self) -> Result<Stream, FetchError> {
        let mut stream = self
            .dialer
            .dial_manager(&self.node.via, Purpose::Image)
            .await?;
        let (image, from) = (self.image.clone(), self.node.node);
        match ask(&mut stream, ImageRequest::Read { image, from }).await? {
            ImageAnswer::Connected => Ok(stream),
            _ => Err(FetchError::NoAnswer),
        }
    }
}

impl Peer for Source {
    fn name(&self) -> &str {
        &self.node.hostname
    }

    fn connect(&self) -> BoxFuture<'_, io::Result<Box<dyn PeerStream>>> {
        Box::pin(async move {
            let stream = self.open().await;
            let stream = stream.map_err(|error| io::Error::other(error_chain(&error)))?;
            Ok(Box::new(stream) as Box<dyn PeerStream>)
        })
    }
}
