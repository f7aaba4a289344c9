//! Uploads to one repository of a registry (OCI distribution-spec, "Push").

use std::{
    fs::File,
    io::{self, Seek as _, SeekFrom},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::StreamExt as _;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use reqwest::{Body, Response, Url};
use tokio_util::io::ReaderStream;

use super::{
    error::{RegistryError, shown},
    exchange::TOO_SLOW,
    manifest::OCI_MANIFEST,
    retry::{ATTEMPTS, back_off},
    session::{CONTENT_DIGEST, Session},
};
use crate::{catalog::Descriptor, digest::Digest};

const CHUNK: usize = 128 * 1024;
/// An upload that makes no progress for this long is aborted and resumed.
const STALL: Duration = Duration::from_mins(1);
/// The timeout for the response to a complete upload. The registry first hashes and copies the
/// data.
const STORING: Duration = Duration::from_mins(15);

/// The URL at which an upload continues.
pub(crate) struct UploadLocation(Url);

/// The registry's response to starting an upload.
pub(crate) enum MountResult {
    /// The registry mounted the blob from another repository.
    Mounted,
    Wanted(UploadLocation),
}

impl Session {
    /// Checks that the registry responds, and obtains a token.
    pub(super) async fn ping(&self) -> Result<(), RegistryError> {
        let url = self.exchange.endpoint.api("");
        // The status is ignored, because the next request reports any error more precisely.
        self.exchange.get(&url, &HeaderMap::new()).await.map(drop)
    }

    pub(crate) async fn has_blob(&self, digest: &Digest) -> Result<bool, RegistryError> {
        let url = self.exchange.url(&format!("blobs/{digest}"));
        let response = self
            .exchange
            .send(Method::HEAD, &url, &HeaderMap::new(), Bytes::new())
            .await?;
        match response.status() {
            status if status.is_success() => Ok(true),
            StatusCode::NOT_FOUND => Ok(false),
            _ => Err(self.upload_refusal(response).await),
        }
    }

    /// Starts an upload. With `from`, the registry may mount the blob from that repository instead.
    pub(crate) async fn offer(
        &self,
        digest: &Digest,
        from: Option<&str>,
    ) -> Result<MountResult, RegistryError> {
        let mut url = self.exchange.url("blobs/uploads/");
        if let Some(from) = from {
            url.query_pairs_mut()
                .append_pair("mount", digest.as_str())
                .append_pair("from", from);
        }
        let response = self
            .exchange
            .send(Method::POST, &url, &HeaderMap::new(), Bytes::new())
            .await?;
        match response.status() {
            StatusCode::CREATED if from.is_some() => Ok(MountResult::Mounted),
            status if status.is_success() => self.location(&response).map(MountResult::Wanted),
            _ => Err(self.upload_refusal(response).await),
        }
    }

    /// Uploads a blob, resuming if the connection breaks. `progress` receives the number of bytes
    /// sent.
    pub(crate) async fn upload(
        &self,
        blob: &Descriptor,
        open: &(dyn Fn() -> io::Result<File> + Sync),
        mut location: UploadLocation,
        progress: &Arc<dyn Fn(u64) + Send + Sync>,
    ) -> Result<(), RegistryError> {
        let mut offset = 0;
        let mut attempt = 0;
        let mut has_authorized = false;
        loop {
            let sent = self
                .send_rest(blob, open, &location, offset, progress)
                .await;
            let failure = match sent {
                Ok(response) if response.status().is_success() => {
                    return check_stored(&response, &blob.digest);
                }
                Ok(response)
                    if response.status() == StatusCode::UNAUTHORIZED
                        && !has_authorized
                        && self.exchange.authorize(&response).await? =>
                {
                    has_authorized = true;
                    None
                }
                Ok(response) if self.exchange.waits(&response, attempt).await => None,
                // The registry has lost the partial upload.
                Ok(response)
                    if offset > 0
                        && matches!(response.status().as_u16(), 404 | 416)
                        && attempt + 1 < ATTEMPTS =>
                {
                    None
                }
                Ok(response) => return Err(self.upload_refusal(response).await),
                Err(error) => Some(error),
            };
            attempt += 1;
            if let Some(error) = failure {
                if attempt >= ATTEMPTS || matches!(error, RegistryError::Disk { .. }) {
                    return Err(error);
                }
                tracing::debug!(digest = %blob.digest, "blob upload interrupted; resuming");
                back_off(attempt).await;
            }
            (location, offset) = self.resume(blob, location).await?;
        }
    }

    /// Uploads a manifest under a tag or digest. The registry must already have all content that it
    /// references.
    pub(crate) async fn put_manifest(
        &self,
        named: &str,
        media_type: &str,
        raw: Bytes,
    ) -> Result<(), RegistryError> {
        let url = self.exchange.url(&format!("manifests/{named}"));
        let kind = HeaderValue::from_str(media_type);
        let kind = kind.unwrap_or_else(|_| HeaderValue::from_static(OCI_MANIFEST));
        let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, kind)]);
        let digest = Digest::of(&raw);
        let response = self.exchange.send(Method::PUT, &url, &headers, raw).await?;
        if response.status().is_success() {
            return check_stored(&response, &digest);
        }
        Err(self.upload_refusal(response).await)
    }

    /// Sends a blob starting at `offset`, and completes the upload.
    async fn send_rest(
        &self,
        blob: &Descriptor,
        open: &(dyn Fn() -> io::Result<File> + Sync),
        UploadLocation(location): &UploadLocation,
        offset: u64,
        progress: &Arc<dyn Fn(u64) + Send + Sync>,
    ) -> Result<Response, RegistryError> {
        let disk = |source| RegistryError::Disk {
            url: shown(location),
            source,
        };
        let mut file = open().map_err(disk)?;
        file.seek(SeekFrom::Start(offset)).map_err(disk)?;
        let sent = Arc::new(AtomicU64::new(offset));
        let (count, report) = (Arc::clone(&sent), Arc::clone(progress));
        let pieces = ReaderStream::with_capacity(tokio::fs::File::from_std(file), CHUNK);
        let pieces = pieces.inspect(move |piece| {
            if let Ok(piece) = piece {
                let before = count.fetch_add(piece.len() as u64, Ordering::Relaxed);
                report(before + piece.len() as u64);
            }
        });
        let mut url = location.clone();
        url.query_pairs_mut()
            .append_pair("digest", blob.digest.as_str());
        let mut headers = HeaderMap::new();
        let octets = HeaderValue::from_static("application/octet-stream");
        headers.insert(header::CONTENT_TYPE, octets);
        headers.insert(header::CONTENT_LENGTH, (blob.size - offset).into());
        if offset > 0 {
            let range = format!("{offset}-{}", blob.size - 1);
            let range = HeaderValue::from_str(&range).expect("digits are a valid header");
            headers.insert(header::CONTENT_RANGE, range);
        }
        let body = Body::wrap_stream(pieces);
        let request = self.exchange.stream(Method::PUT, &url, headers, body);
        // Cancel-safe: an aborted upload is resumed from the registry's offset.
        tokio::select! {
            answer = request => answer.map_err(|source| self.exchange.endpoint.failure(Method::PUT, location, source)),
            () = stalled(&sent, blob.size) => Err(RegistryError::Response(shown(location), TOO_SLOW)),
        }
    }

    /// Queries the offset of an upload. Starts a new upload if the registry does not know it.
    async fn resume(
        &self,
        blob: &Descriptor,
        UploadLocation(location): UploadLocation,
    ) -> Result<(UploadLocation, u64), RegistryError> {
        let answer = self.exchange.get(&location, &HeaderMap::new()).await;
        if let Ok(response) = answer
            && response.status() == StatusCode::NO_CONTENT
            && let Some(next) = received(&response).filter(|next| *next < blob.size)
        {
            let location = self.location(&response).unwrap_or(UploadLocation(location));
            return Ok((location, next));
        }
        match self.offer(&blob.digest, None).await? {
            MountResult::Wanted(location) => Ok((location, 0)),
            MountResult::Mounted => unreachable!("no mount was requested"),
        }
    }

    /// Returns the upload location from a response. Registries behind a proxy often report HTTP
    /// although they are reached over HTTPS.
    fn location(&self, response: &Response) -> Result<UploadLocation, RegistryError> {
        let base = &self.exchange.endpoint.base;
        let location = response.headers().get(header::LOCATION);
        let location = location.and_then(|value| response.url().join(value.to_str().ok()?).ok());
        let mut location = location.ok_or_else(|| {
            RegistryError::Response(
                shown(response.url()),
                "the registry accepted the upload but returned no location",
            )
        })?;
        if base.scheme() == "https"
            && location.scheme() == "http"
            && (location.host(), location.port()) == (base.host(), base.port())
        {
            location
                .set_scheme("https")
                .expect("http and https are interchangeable");
        }
        Ok(UploadLocation(location))
    }

    async fn upload_refusal(&self, response: Response) -> RegistryError {
        let repository = self.exchange.access.familiar.clone();
        let unknown = |cause, _: &str| RegistryError::NameUnknown { repository, cause };
        self.exchange.refusal(response, unknown).await
    }
}

/// Checks that the digest reported by the registry matches `expected`.
fn check_stored(response: &Response, expected: &Digest) -> Result<(), RegistryError> {
    let stated = response.headers().get(CONTENT_DIGEST);
    let stated = stated.and_then(|value| value.to_str().ok());
    match stated {
        Some(actual) if actual.starts_with("sha256:") && actual != expected.as_str() => {
            Err(RegistryError::Stored {
                url: shown(response.url()),
                expected: expected.clone(),
                actual: actual.to_owned(),
            })
        }
        _ => Ok(()),
    }
}

/// Completes when the upload stalls, or the response times out after the last byte.
async fn stalled(sent: &AtomicU64, size: u64) {
    let mut before = 0;
    loop {
        tokio::time::sleep(STALL).await;
        let now = sent.load(Ordering::Relaxed);
        if now >= size {
            return tokio::time::sleep(STORING).await;
        }
        if now == before {
            return;
        }
        before = now;
    }
}

/// Returns the offset of the first byte that the registry lacks: `Range: 0-99` means 100.
fn received(response: &Response) -> Option<u64> {
    let range = response.headers().get(header::RANGE)?.to_str().ok()?;
    let last = range.trim_start_matches("bytes=").split_once('-')?.1;
    // An empty upload is also reported as `0-0`. If the registry does have one byte, it can detect
    // the duplicate.
    last.parse::<u64>()
        .ok()
        .map(|last| if last == 0 { 0 } else { last + 1 })
}
