//! Serves the documents and layers of one image to another node.

use std::{
    collections::VecDeque,
    io::{self, SeekFrom},
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _},
    sync::Semaphore,
};

use super::{
    documents,
    protocol::{
        self, Answer, CHUNK_BYTES, PeerError, PeerStream, Position, Request, Stream, timed,
    },
};
use crate::{
    digest::Digest, image::Image, locks::KeyedLocks, progress::ProgressSink, reference::Reference,
    registry::RegistryAuth, store::ImageStore,
};

/// The maximum number of layers that are sent at once, which leaves bandwidth for other traffic.
const STREAMS_MAX: usize = 8;
/// The number of successful credential checks that are cached.
const CHECKS_MAX: usize = 1024;
/// The interval between two [`Answer::Waiting`] messages.
const WAITING_INTERVAL: Duration = Duration::from_secs(1);

/// The condition under which a connection may read its image.
pub enum Access {
    /// The image is served if the store has it.
    Stored,
    /// The image is served once its registry has accepted these credentials (`X-Registry-Auth`), and is pulled if needed.
    Registry { auth: Option<String> },
    /// The image is served if the store has it, and is otherwise pulled with these credentials.
    Granted { auth: Option<String> },
}

/// Serves a store's images to other nodes. Clones share their limits.
#[derive(Clone)]
pub struct PeerServer {
    store: ImageStore,
    shared: Arc<Shared>,
}

struct Shared {
    streams: Semaphore,
    /// Serializes the pulls of an image, so that its manifest is requested once.
    pulls: KeyedLocks,
    /// Hashes of the references and credentials that a registry has accepted, oldest first.
    accepted: Mutex<VecDeque<Digest>>,
}

impl PeerServer {
    pub fn new(store: ImageStore) -> Self {
        let shared = Arc::new(Shared {
            streams: Semaphore::new(STREAMS_MAX),
            pulls: KeyedLocks::default(),
            accepted: Mutex::default(),
        });
        Self { store, shared }
    }

    /// Answers one request. It can read only the image `reference`, which must include a digest.
    pub fn serve<'a>(
        &'a self,
        reference: &'a str,
        access: Access,
        mut stream: Box<dyn PeerStream>,
    ) -> BoxFuture<'a, Result<(), PeerError>> {
        Box::pin(async move {
            let result = self.answer(reference, access, &mut stream).await;
            // A refusal always precedes any content.
            if let Err(PeerError::Refused { reason }) = &result {
                let reason = reason.clone();
                protocol::send(&mut stream, &Answer::Refused { reason }).await?;
            }
            let closed = timed(stream.shutdown()).await;
            result.and(closed)
        })
    }

    /// Gets the image `reference` as a request with [`Access::Registry`] would, and shares the pull
    /// with such requests.
    pub fn prefetch<'a>(
        &'a self,
        reference: &'a str,
        auth: String,
    ) -> BoxFuture<'a, Result<(), PeerError>> {
        Box::pin(async move {
            let parsed = Reference::parse(reference).map_err(refused)?;
            let pinned = parsed.digest().ok_or(PeerError::Protocol)?;
            self.pull(reference, pinned, auth).await
        })
    }

    async fn answer(
        &self,
        reference: &str,
        access: Access,
        stream: &mut Stream,
    ) -> Result<(), PeerError> {
        let request: Request = protocol::receive(stream).await?;
        let parsed = Reference::parse(reference).map_err(refused)?;
        let pinned = parsed.digest().cloned().ok_or(PeerError::Protocol)?;
        let auth = match access {
            Access::Stored => None,
            Access::Granted { .. } if self.store.get(reference).is_ok() => None,
            Access::Granted { auth } | Access::Registry { auth } => Some(auth.unwrap_or_default()),
        };
        if let Some(auth) = auth {
            // The pull may be waiting for another pull of the same layer, so any pull's progress counts.
            let activity = || self.store.inner.pull_activity.load(Ordering::Relaxed);
            let mut last = activity();
            let is_active = || {
                let before = std::mem::replace(&mut last, activity());
                before != last
            };
            let pull = self.pull(reference, &pinned, auth);
            wait_for(pull, stream, is_active).await??;
        }
        let image = self.store.get(reference).map_err(refused)?;
        match request {
            Request::Documents => self.send_documents(image, pinned, stream).await,
            Request::Layer { diff_id, resume } => {
                let _permit = wait_for(self.shared.streams.acquire(), stream, || true).await?;
                self.send_layer(&image, &diff_id, resume, stream).await
            }
            Request::Check { diff_id } => {
                protocol::send(stream, &Answer::Checking).await?;
                let _permit = self.shared.streams.acquire().await;
                if image.diff_ids().contains(&diff_id) {
                    self.check(&diff_id).await;
                }
                Ok(())
            }
        }
    }

    async fn check(&self, diff_id: &Digest) {
        let diff_id = diff_id.clone();
        let checked = self
            .store
            .blocking(move |inner| inner.check_layer(&diff_id));
        checked.await;
    }

    /// Pulls the image, unless it is stored and the registry has accepted `auth` for it before. The pull of a stored
    /// image is a single `HEAD` request, which checks the credentials.
    async fn pull(&self, reference: &str, pinned: &Digest, auth: String) -> Result<(), PeerError> {
        let check = Digest::of(format!("{reference} {auth}").as_bytes());
        let _pulling = self.shared.pulls.acquire(pinned).await;
        let is_accepted = self.shared.accepted.lock().contains(&check);
        if is_accepted && self.store.get(reference).is_ok() {
            return Ok(());
        }
        let auth = RegistryAuth::from_header(&auth).map_err(refused)?;
        let pull = self
            .store
            .pull_for_task(reference, auth, ProgressSink::none());
        pull.await.map_err(refused)?;
        let mut accepted = self.shared.accepted.lock();
        if accepted.len() == CHECKS_MAX {
            accepted.pop_front();
        }
        accepted.push_back(check);
        Ok(())
    }

    async fn send_documents(
        &self,
        image: Arc<Image>,
        pinned: Digest,
        stream: &mut Stream,
    ) -> Result<(), PeerError> {
        let store = &self.store;
        let chain = store.blocking(move |inner| documents::collect(inner, &image, pinned));
        let chain = chain.await.map_err(refused)?;
        let sizes = chain.iter().map(|raw| raw.len() as u64).collect();
        protocol::send(stream, &Answer::Documents { sizes }).await?;
        protocol::write(stream, &chain.concat()).await
    }

    async fn send_layer(
        &self,
        image: &Image,
        diff_id: &Digest,
        resume: Option<Position>,
        stream: &mut Stream,
    ) -> Result<(), PeerError> {
        let catalog = self.store.inner.catalog();
        let Some(layer) = catalog
            .layer(diff_id)
            .filter(|_| image.diff_ids().contains(diff_id))
        else {
            return Err(refused(format!("the image has no layer {diff_id}")));
        };
        let blob = layer.blob.digest.clone();
        let unreadable =
            |error: io::Error| refused(format!("failed to read layer {diff_id}: {error}"));
        // The open file stays readable if the image is removed during the transfer.
        let file = tokio::fs::File::open(self.store.inner.blobs.path(&blob)).await;
        if file.is_err() {
            self.check(diff_id).await;
        }
        let mut file = file.map_err(unreadable)?;
        let size = file.metadata().await.map_err(unreadable)?.len();
        let resume = resume.filter(|resume| resume.blob == blob && resume.offset <= size);
        let start = resume.unwrap_or(Position { blob, offset: 0 });
        file.seek(SeekFrom::Start(start.offset)).await?;
        protocol::send(stream, &Answer::Layer { start, size }).await?;
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            match file.read(&mut chunk).await {
                Ok(0) => return Ok(()),
                Ok(count) => protocol::write(stream, &chunk[..count]).await?,
                Err(error) => {
                    self.check(diff_id).await;
                    return Err(error.into());
                }
            }
        }
    }
}

fn refused(reason: impl ToString) -> PeerError {
    let reason = reason.to_string();
    PeerError::Refused { reason }
}

/// Runs `work`, and keeps the peer from timing out as long as `is_active` returns `true`.
async fn wait_for<T>(
    work: impl Future<Output = T>,
    stream: &mut Stream,
    mut is_active: impl FnMut() -> bool,
) -> Result<T, PeerError> {
    let mut work = pin!(work);
    loop {
        if let Ok(result) = tokio::time::timeout(WAITING_INTERVAL, &mut work).await {
            return Ok(result);
        }
        if is_active() {
            protocol::send(stream, &Answer::Waiting).await?;
        }
    }
}
