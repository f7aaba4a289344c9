//! Fetches an image from other nodes, and verifies it.

use std::{io, sync::Arc};

use futures_util::future::{BoxFuture, try_join_all};
use tokio::sync::OwnedMutexGuard;

use super::{
    documents::{self, DOCUMENTS_MAX, Verified},
    partial::Partial,
    protocol::{self, Answer, CHUNK_BYTES, PeerError, PeerStream, Request, Stream, timed},
};
use crate::{
    digest::Digest,
    hello,
    image::Image,
    layers::LayerError,
    progress::ProgressSink,
    record::{Names, RecordError, record_image},
    reference::Reference,
    registry::MANIFEST_MAX,
    store::{ImageStore, Operation},
};

/// Bytes between two progress reports. A connection that breaks after this many is retried with the same peer.
const PROGRESS_STEP: u64 = 1 << 20;

/// A node that can serve the image.
pub trait Peer: Send + Sync {
    /// The node's name, for messages.
    fn name(&self) -> &str;

    /// Opens a connection to the node's [`PeerServer`](super::PeerServer).
    fn connect(&self) -> BoxFuture<'_, io::Result<Box<dyn PeerStream>>>;
}

/// A fetch failed. Unused content is deleted.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error("{0} is not an image reference with a digest")]
    NotPinned(String),
    #[error("no node could send the image{}", describe(.0))]
    Unavailable(Vec<PeerFailure>),
    #[error("failed to store a layer")]
    Disk(#[source] io::Error),
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl FetchError {
    /// Returns the sorted names of the peers that could not be reached or stopped sending. A later fetch may succeed if there
    /// are any.
    pub fn unreachable_peers(&self) -> Vec<&str> {
        let Self::Unavailable(failures) = self else {
            return Vec::new();
        };
        let unreachable = failures
            .iter()
            .filter(|failure| matches!(failure.error, PeerError::Io(_) | PeerError::Timeout));
        let mut names: Vec<&str> = unreachable.map(|failure| failure.peer.as_str()).collect();
        names.sort_unstable();
        names
    }
}

/// The reason why one peer could not send its part.
#[derive(Debug)]
pub struct PeerFailure {
    pub peer: String,
    pub error: PeerError,
}

fn describe(failures: &[PeerFailure]) -> String {
    let mut parts = Vec::new();
    for PeerFailure { peer, error } in failures {
        parts.push(format!("; {peer}"));
        let first: &dyn std::error::Error = error;
        let causes = std::iter::successors(Some(first), |&cause| cause.source());
        parts.extend(causes.map(|cause| format!(": {cause}")));
    }
    parts.concat()
}

/// Returns whether other nodes can serve `reference`: it has a digest, and is not the built-in image.
pub fn is_shareable(reference: &str) -> bool {
    Reference::parse(reference)
        .is_ok_and(|reference| reference.digest().is_some() && !hello::serves(&reference))
}

impl ImageStore {
    /// Fetches the image `reference`, which must include a digest, trying `peers` in order. Only missing and damaged
    /// layers are transferred, and no tag is set. Dropping the future cancels the fetch.
    pub fn fetch<'a>(
        &'a self,
        reference: &'a str,
        peers: Vec<&'a dyn Peer>,
        progress: ProgressSink,
    ) -> BoxFuture<'a, Result<Arc<Image>, FetchError>> {
        Box::pin(async move {
            let not_pinned = || FetchError::NotPinned(reference.to_owned());
            let parsed = Reference::parse(reference).map_err(|_| not_pinned())?;
            let pinned = parsed.digest().ok_or_else(not_pinned)?;
            let mut fetch = Fetch {
                store: self,
                peers,
                operation: Arc::new(Operation::new(&self.inner)),
                progress,
            };
            let verified = fetch.documents(pinned).await?;
            let diff_ids = verified.config.diff_ids();
            try_join_all(diff_ids.iter().map(|diff_id| fetch.layer(diff_id))).await?;
            fetch.record(verified, parsed.digest_key(pinned)).await
        })
    }
}

struct Fetch<'a> {
    store: &'a ImageStore,
    peers: Vec<&'a dyn Peer>,
    operation: Arc<Operation>,
    progress: ProgressSink,
}

/// A failed attempt to get a layer.
enum Failure {
    /// Another peer may succeed.
    Peer(PeerError),
    Local(FetchError),
}

impl From<PeerError> for Failure {
    fn from(error: PeerError) -> Self {
        Self::Peer(error)
    }
}

/// Returns whether the cause of `error` is on this node, so that another peer would not help.
fn is_local(error: &LayerError) -> bool {
    match error {
        LayerError::Unpack(error) => error.is_disk_full(),
        LayerError::Io { .. } | LayerError::Index(_) => true,
    }
}

fn disk(error: io::Error) -> Failure {
    Failure::Local(FetchError::Disk(error))
}

impl Fetch<'_> {
    /// Gets the documents from the first peer that has them. The layers are then requested from that peer first.
    async fn documents(&mut self, pinned: &Digest) -> Result<Verified, FetchError> {
        let mut failures = Vec::new();
        while failures.len() < self.peers.len() {
            let peer = self.peers[0];
            match self.documents_from(peer, pinned).await {
                Ok(verified) => return Ok(verified),
                Err(error) => {
                    let peer = peer.name().to_owned();
                    failures.push(PeerFailure { peer, error });
                }
            }
            self.peers.rotate_left(1);
        }
        Err(FetchError::Unavailable(failures))
    }

    async fn documents_from(
        &self,
        peer: &dyn Peer,
        pinned: &Digest,
    ) -> Result<Verified, PeerError> {
        let (mut stream, answer) = self.request(peer, &Request::Documents).await?;
        let sizes = match answer {
            Answer::Documents { sizes } if sizes.len() <= DOCUMENTS_MAX => sizes,
            _ => return Err(PeerError::Protocol),
        };
        let mut chain = Vec::new();
        for size in sizes {
            chain.push(protocol::read(&mut stream, size, MANIFEST_MAX).await?);
        }
        documents::verify(pinned, chain)
    }

    /// Sends a request, and waits for its final answer.
    async fn request(
        &self,
        peer: &dyn Peer,
        request: &Request,
    ) -> Result<(Stream, Answer), PeerError> {
        let mut stream = timed(peer.connect()).await?;
        protocol::send(&mut stream, request).await?;
        loop {
            match protocol::receive::<Answer>(&mut stream).await? {
                Answer::Waiting => self.progress.line(format!("Waiting for {}", peer.name())),
                Answer::Refused { reason } => return Err(PeerError::Refused { reason }),
                answer => return Ok((stream, answer)),
            }
        }
    }

    /// Downloads and unpacks a layer if needed.
    async fn layer(&self, diff_id: &Digest) -> Result<(), FetchError> {
        let inner = &self.store.inner;
        // Pin before the lookup, so that a sweep cannot delete the layer that is found.
        self.operation.pins.add(diff_id);
        let guard = Arc::new(inner.layer_locks.acquire(diff_id).await);
        if inner.catalog().has_intact_layer(diff_id) {
            self.progress.item(diff_id.short(), "Already exists");
            return Ok(());
        }
        self.progress.item(diff_id.short(), "Pulling fs layer");
        let (mut partial, mut failures) = (None, Vec::new());
        for (index, peer) in self.peers.iter().enumerate() {
            let error = match self.layer_from(index, diff_id, &mut partial, &guard).await {
                Ok(()) => {
                    self.progress.item(diff_id.short(), "Pull complete");
                    return Ok(());
                }
                Err(Failure::Local(error)) => return Err(error),
                Err(Failure::Peer(error)) => error,
            };
            let peer = peer.name().to_owned();
            tracing::warn!(layer = %diff_id, node = %peer, error = &error as &dyn std::error::Error, "failed to fetch a layer from a node");
            failures.push(PeerFailure { peer, error });
        }
        Err(FetchError::Unavailable(failures))
    }

    /// Gets a layer from the peer at `index`, continuing `partial`.
    async fn layer_from(
        &self,
        index: usize,
        diff_id: &Digest,
        partial: &mut Option<Partial>,
        guard: &Arc<OwnedMutexGuard<()>>,
    ) -> Result<(), Failure> {
        let received = |partial: &Option<Partial>| partial.as_ref().map_or(0, |p| p.end.offset);
        loop {
            let before = received(partial);
            let complete = match self.download(index, diff_id, partial).await {
                Ok(complete) => complete,
                Err(Failure::Peer(PeerError::Io(_)))
                    if received(partial) >= before + PROGRESS_STEP =>
                {
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            let origin = complete.origin;
            match self.unpack(complete, diff_id, Arc::clone(guard)).await {
                Ok(()) => return Ok(()),
                Err(error) if is_local(&error) => {
                    return Err(Failure::Local(RecordError::from(error).into()));
                }
                // The damaged bytes may be another peer's, so this peer is asked for the whole layer.
                Err(_) if origin != index => {}
                Err(error) => {
                    let diff_id = diff_id.clone();
                    // If this request is lost, the next receiver of the layer repeats it.
                    let check = Request::Check { diff_id };
                    drop(self.request(self.peers[index], &check).await);
                    return Err(Failure::Peer(error.into()));
                }
            }
        }
    }

    /// Receives the rest of a layer's blob. After an error, `partial` holds the bytes that have arrived.
    async fn download(
        &self,
        index: usize,
        diff_id: &Digest,
        partial: &mut Option<Partial>,
    ) -> Result<Partial, Failure> {
        let inner = &self.store.inner;
        let _permit = inner.downloads.acquire().await;
        let request = Request::Layer {
            diff_id: diff_id.clone(),
            resume: partial.as_ref().map(|partial| partial.end.clone()),
        };
        let (mut stream, answer) = self.request(self.peers[index], &request).await?;
        let (start, size) = match answer {
            Answer::Layer { start, size } if start.offset <= size => (start, size),
            _ => return Err(PeerError::Protocol.into()),
        };
        let limit = inner.limits.bytes;
        if size > limit {
            return Err(PeerError::TooLarge { size, limit }.into());
        }
        let mut blob = match partial.take() {
            Some(known) if known.end == start => known,
            _ if start.offset == 0 => Partial::create(inner, start.blob, index).map_err(disk)?,
            _ => return Err(PeerError::Protocol.into()),
        };
        let report = self
            .progress
            .counter(diff_id.short(), "Downloading", size, PROGRESS_STEP);
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        while blob.end.offset < size {
            let wanted = (size - blob.end.offset).min(CHUNK_BYTES as u64);
            let received = protocol::read_chunk(&mut stream, &mut chunk, wanted).await;
            let appended = self.store.blocking(move |_| {
                let result = blob.append(&chunk);
                result.map(|()| (blob, chunk))
            });
            (blob, chunk) = appended.await.map_err(disk)?;
            report(blob.end.offset);
            if let Err(error) = received {
                *partial = Some(blob);
                return Err(error.into());
            }
        }
        self.progress.item(diff_id.short(), "Download complete");
        Ok(blob)
    }

    /// Unpacks and records a complete blob, if its content matches `diff_id`.
    async fn unpack(
        &self,
        blob: Partial,
        diff_id: &Digest,
        guard: Arc<OwnedMutexGuard<()>>,
    ) -> Result<(), LayerError> {
        let permit = Arc::clone(&self.store.inner.unpackers)
            .acquire_owned()
            .await;
        let size = blob.end.offset;
        let report = self
            .progress
            .counter(diff_id.short(), "Extracting", size, PROGRESS_STEP);
        let (operation, diff_id) = (Arc::clone(&self.operation), diff_id.clone());
        let added = self.store.blocking(move |inner| {
            // Held until unpacking ends, even if the fetch is cancelled.
            let _held = (guard, permit);
            blob.store(inner, &diff_id, &operation.pins, &report)
        });
        added.await
    }

    async fn record(&self, verified: Verified, key: String) -> Result<Arc<Image>, FetchError> {
        let operation = Arc::clone(&self.operation);
        let recorded = self.store.blocking(move |inner| {
            let mut names = Names {
                digest: Some(key),
                for_task: true,
                ..Names::default()
            };
            for manifest in &verified.manifests {
                operation.pins.add(&Digest::of(manifest));
                let stored = inner.blobs.put(manifest).map_err(RecordError::Blob)?;
                names.manifests.push(stored);
            }
            let id = record_image(inner, verified.config.raw(), &operation.pins, names)?;
            operation.skip_sweep();
            Ok::<_, RecordError>(inner.catalog().image(&id))
        });
        // The image is missing only if it was removed at once.
        let image = recorded.await?;
        image.ok_or_else(|| FetchError::Unavailable(Vec::new()))
    }
}
