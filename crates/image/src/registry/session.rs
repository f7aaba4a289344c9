//! Reads manifests, tags and blobs from one repository of a registry.

use std::{fs::File, io::Write as _};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use reqwest::{Response, Url};

use super::{
    error::{RegistryError, shown},
    exchange::{Exchange, read_body},
    manifest::{DOCKER_LIST, DOCKER_MANIFEST, MANIFEST_MAX, Manifest, OCI_INDEX, OCI_MANIFEST},
    retry::{ATTEMPTS, back_off},
};
use crate::{
    catalog::Descriptor,
    digest::{Digest, HashingWriter},
    disk_space::SpaceGuard,
    reference::Reference,
    unpack::UnpackLimits,
};

/// A connection that transferred this many bytes before it broke does not count as a failed
/// attempt.
const GOOD_PROGRESS: u64 = 1 << 20;
/// More tags than any real repository has. Prevents a registry from sending pages forever.
const TAGS_MAX: usize = 1 << 20;
/// Bytes between two progress reports.
const PROGRESS_STEP: u64 = 512 * 1024;
/// The header in which a registry reports the digest of the content.
pub(super) const CONTENT_DIGEST: &str = "docker-content-digest";

/// One repository at one endpoint.
pub(crate) struct Session {
    pub(super) exchange: Exchange,
}

/// A manifest and where it came from.
pub(crate) struct Resolved {
    pub(crate) session: Session,
    pub(crate) descriptor: Descriptor,
    pub(crate) manifest: Manifest,
    pub(crate) raw: Bytes,
}

/// The result of looking up a reference in its registry.
pub(crate) enum Found {
    /// The manifest is already known, and was not downloaded.
    Known(Digest),
    New(Box<Resolved>),
}

impl Session {
    /// The position of the endpoint among the mirrors; `None` for the registry itself.
    pub(crate) fn mirror(&self) -> Option<usize> {
        self.exchange.endpoint.mirror
    }

    /// Verifies that the registry accepts the credentials.
    pub(super) async fn login(self) -> Result<(), RegistryError> {
        let url = self.exchange.endpoint.api("");
        let refused = |error| match error {
            RegistryError::Denied { cause, .. } => RegistryError::Unauthorized {
                url: url.to_string(),
                cause,
            },
            error => error,
        };
        let response = self
            .exchange
            .get(&url, &HeaderMap::new())
            .await
            .map_err(refused)?;
        if response.status().is_success() {
            return Ok(());
        }
        let (shown, status) = (url.to_string(), response.status());
        let cause = "the server does not provide the registry API v2".to_owned();
        let not_found = |_, _: &str| RegistryError::Status {
            url: shown,
            status,
            cause,
        };
        Err(refused(self.exchange.refusal(response, not_found).await))
    }

    /// Fetches the manifest that `reference` names, unless it is `known`. The digest is checked
    /// first with a `HEAD` request, which does not count against pull rate limits.
    pub(super) async fn find(
        self,
        reference: &Reference,
        known: &(dyn Fn(&Digest) -> bool + Sync),
    ) -> Result<Found, RegistryError> {
        if let Some(digest) = self.digest_of(named(reference)).await?
            && reference.digest().is_none_or(|wanted| *wanted == digest)
            && known(&digest)
        {
            return Ok(Found::Known(digest));
        }
        self.resolve(reference).await.map(Box::new).map(Found::New)
    }

    /// Fetches the manifest that `reference` names.
    pub(crate) async fn resolve(self, reference: &Reference) -> Result<Resolved, RegistryError> {
        let (descriptor, manifest, raw) = self
            .manifest(named(reference), reference.digest(), &reference.familiar())
            .await?;
        Ok(Resolved {
            session: self,
            descriptor,
            manifest,
            raw,
        })
    }

    /// Returns the digest of a manifest, or `None` if it does not exist or the registry does not
    /// report it.
    pub(crate) async fn digest_of(&self, named: &str) -> Result<Option<Digest>, RegistryError> {
        let url = self.exchange.url(&format!("manifests/{named}"));
        let headers = manifest_headers();
        let response = self
            .exchange
            .send(Method::HEAD, &url, &headers, Bytes::new())
            .await?;
        let digest = response.headers().get(CONTENT_DIGEST);
        let digest = digest.and_then(|value| value.to_str().ok()?.parse().ok());
        Ok(digest.filter(|_| response.status().is_success()))
    }

    /// Returns the repository's tags from all pages (distribution-spec, "Listing Tags").
    pub(crate) async fn tags(self) -> Result<Vec<String>, RegistryError> {
        #[derive(serde::Deserialize)]
        struct Page {
            tags: Vec<String>,
        }
        let mut tags = Vec::new();
        let mut next = Some(self.exchange.url("tags/list"));
        while let Some(url) = next {
            let response = self.exchange.get(&url, &HeaderMap::new()).await?;
            if !response.status().is_success() {
                let unknown = |cause, _: &str| RegistryError::NameUnknown {
                    repository: self.exchange.access.familiar.clone(),
                    cause,
                };
                return Err(self.exchange.refusal(response, unknown).await);
            }
            next = next_page(&url, response.headers());
            let body = read_body(response, &url, MANIFEST_MAX).await?;
            let page: Page = shoal_go_json::from_slice(&body).map_err(|_| {
                RegistryError::Response(shown(&url), "the response contains no tag list")
            })?;
            let before = tags.len();
            tags.extend(page.tags);
            if tags.len() == before || tags.len() > TAGS_MAX {
                break;
            }
        }
        Ok(tags)
    }

    /// Fetches a manifest by digest.
    pub(crate) async fn manifest_by_digest(
        &self,
        digest: &Digest,
    ) -> Result<(Descriptor, Manifest, Bytes), RegistryError> {
        let shown = format!("{}@{digest}", self.exchange.access.familiar);
        self.manifest(digest.as_str(), Some(digest), &shown).await
    }

    async fn manifest(
        &self,
        named: &str,
        expected: Option<&Digest>,
        shown: &str,
    ) -> Result<(Descriptor, Manifest, Bytes), RegistryError> {
        let (kind, raw) = self.document(named, expected, shown).await?;
        let (manifest, media_type) = Manifest::parse(kind.as_deref(), &raw)?;
        Ok((Descriptor::of(&media_type, &raw), manifest, raw))
    }

    /// Fetches the document that `reference` names, which need not be an image.
    pub(crate) async fn any(
        &self,
        reference: &Reference,
    ) -> Result<(Descriptor, Bytes), RegistryError> {
        let (named, shown) = (named(reference), reference.familiar());
        let (kind, raw) = self.document(named, reference.digest(), &shown).await?;
        Ok((Descriptor::of(&kind.unwrap_or_default(), &raw), raw))
    }

    /// Fetches a manifest of any kind, and its media type if the registry sends one.
    pub(crate) async fn document(
        &self,
        named: &str,
        expected: Option<&Digest>,
        shown: &str,
    ) -> Result<(Option<String>, Bytes), RegistryError> {
        let url = self.exchange.url(&format!("manifests/{named}"));
        let response = self.exchange.get(&url, &manifest_headers()).await?;
        if !response.status().is_success() {
            return Err(self
                .exchange
                .refusal(response, |cause, code| match code {
                    "NAME_UNKNOWN" => RegistryError::NameUnknown {
                        repository: self.exchange.access.familiar.clone(),
                        cause,
                    },
                    _ => RegistryError::ManifestUnknown {
                        reference: shown.to_owned(),
                        cause,
                    },
                })
                .await);
        }
        let kind = response
            .headers()
            .get(header::CONTENT_TYPE)
            .and_then(|value| value.to_str().ok())
            .map(|value| value.split(';').next().unwrap_or(value).trim().to_owned());
        let raw = read_body(response, &url, MANIFEST_MAX).await?;
        if let Some(expected) = expected {
            let actual = Digest::of(&raw);
            if *expected != actual {
                let expected = expected.clone();
                return Err(RegistryError::WrongManifest { expected, actual });
            }
        }
        Ok((kind, raw))
    }

    /// Fetches and verifies a blob that fits in memory: a configuration.
    pub(crate) async fn small_blob(&self, blob: &Descriptor) -> Result<Bytes, RegistryError> {
        let url = self.exchange.url(&format!("blobs/{}", blob.digest));
        if blob.size > MANIFEST_MAX {
            return Err(RegistryError::TooLarge {
                url: shown(&url),
                limit: MANIFEST_MAX,
            });
        }
        let mut attempt = 0;
        loop {
            let response = self.exchange.get(&url, &HeaderMap::new()).await?;
            if !response.status().is_success() {
                return Err(self.blob_refusal(response, &url, &blob.digest).await);
            }
            match read_body(response, &url, MANIFEST_MAX).await {
                Ok(raw) => {
                    let actual = Digest::of(&raw);
                    if actual == blob.digest {
                        return Ok(raw);
                    }
                    let expected = blob.digest.clone();
                    return Err(RegistryError::WrongContent { expected, actual });
                }
                Err(error) if error.is_connection() && attempt + 1 < ATTEMPTS => {
                    back_off(attempt).await;
                    attempt += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Streams a blob within `limits` into `file`, resuming when the connection breaks, and verifies its digest.
    /// Returns with the content on disk.
    pub(crate) async fn download(
        &self,
        blob: &Descriptor,
        file: File,
        limits: &UnpackLimits,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<(), RegistryError> {
        let url = self.exchange.url(&format!("blobs/{}", blob.digest));
        if blob.size > limits.bytes {
            return Err(RegistryError::TooLarge {
                url: shown(&url),
                limit: limits.bytes,
            });
        }
        let disk = |source| RegistryError::Disk {
            url: shown(&url),
            source,
        };
        // Hashing and writing run on a blocking thread, concurrently with the download.
        let (chunks, mut queue) = tokio::sync::mpsc::channel::<Bytes>(16);
        let mut space = SpaceGuard::new(limits.keep_free);
        let writer = tokio::task::spawn_blocking(move || {
            let probe = file.try_clone()?;
            let mut out = HashingWriter::new(file);
            while let Some(chunk) = queue.blocking_recv() {
                space.before(&probe, chunk.len() as u64)?;
                out.write_all(&chunk)?;
            }
            let (file, digest, _) = out.finish();
            file.sync_data()?;
            Ok::<_, std::io::Error>(digest)
        });
        let received = self.receive(blob, &url, &chunks, progress).await;
        drop(chunks);
        let written = writer.await.expect("writing does not panic");
        received?;
        let actual = written.map_err(disk)?;
        if actual != blob.digest {
            return Err(RegistryError::WrongContent {
                expected: blob.digest.clone(),
                actual,
            });
        }
        Ok(())
    }

    async fn receive(
        &self,
        blob: &Descriptor,
        url: &Url,
        chunks: &tokio::sync::mpsc::Sender<Bytes>,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<(), RegistryError> {
        let mut received = 0_u64;
        let mut reported = 0_u64;
        let mut failures = 0;
        while received < blob.size {
            let mut headers = HeaderMap::new();
            if received > 0 {
                let range = HeaderValue::from_str(&format!("bytes={received}-"));
                headers.insert(header::RANGE, range.expect("digits are a valid header"));
            }
            let mut response = self.exchange.get(url, &headers).await?;
            // A server without range support starts from the beginning, so the bytes already
            // received are skipped. The digest check detects any change in the content.
            let mut skip = match response.status() {
                StatusCode::PARTIAL_CONTENT if starts_at(&response, received) => 0,
                StatusCode::OK => received,
                StatusCode::RANGE_NOT_SATISFIABLE if received > 0 => {
                    let (url, size) = (shown(url), blob.size);
                    return Err(RegistryError::Truncated {
                        url,
                        received,
                        size,
                    });
                }
                _ => return Err(self.blob_refusal(response, url, &blob.digest).await),
            };
            let before = received;
            while let Ok(Some(mut chunk)) = response.chunk().await {
                let passed = skip.min(chunk.len() as u64);
                skip -= passed;
                let chunk = chunk.split_off(usize::try_from(passed).unwrap_or(chunk.len()));
                received += chunk.len() as u64;
                if received > blob.size {
                    return Err(RegistryError::TooLarge {
                        url: shown(url),
                        limit: blob.size,
                    });
                }
                if chunks.send(chunk).await.is_err() {
                    // The writer failed, and returns the cause.
                    return Ok(());
                }
                if received - reported >= PROGRESS_STEP || received == blob.size {
                    reported = received;
                    progress(received);
                }
            }
            if received < blob.size {
                failures = if received - before >= GOOD_PROGRESS {
                    0
                } else {
                    failures + 1
                };
                if failures >= ATTEMPTS {
                    let (url, size) = (shown(url), blob.size);
                    return Err(RegistryError::Interrupted {
                        url,
                        received,
                        size,
                    });
                }
                tracing::debug!(%url, received, size = blob.size, "blob download interrupted; resuming");
                back_off(failures).await;
            }
        }
        Ok(())
    }

    async fn blob_refusal(&self, response: Response, url: &Url, digest: &Digest) -> RegistryError {
        let (url, digest) = (shown(url), digest.clone());
        self.exchange
            .refusal(response, |_, _| RegistryError::BlobUnknown { url, digest })
            .await
    }
}

/// Returns the digest or tag that ends a manifest's URL.
fn named(reference: &Reference) -> &str {
    let digest = reference.digest().map(Digest::as_str);
    digest.or_else(|| reference.tag()).unwrap_or("latest")
}

/// Returns the `Accept` headers for the supported manifest types.
fn manifest_headers() -> HeaderMap {
    let kinds = [DOCKER_MANIFEST, DOCKER_LIST, OCI_MANIFEST, OCI_INDEX];
    let headers = kinds.map(|kind| (header::ACCEPT, HeaderValue::from_static(kind)));
    HeaderMap::from_iter(headers)
}

/// Returns the URL of the next page from the `Link` header (RFC 8288), if it is on the same
/// registry.
fn next_page(url: &Url, headers: &HeaderMap) -> Option<Url> {
    let link = headers.get(header::LINK)?.to_str().ok()?;
    let (target, relation) = link.strip_prefix('<')?.split_once('>')?;
    let is_next = relation.contains("rel=\"next\"") || relation.contains("rel=next");
    let next = url.join(target).ok().filter(|_| is_next)?;
    (next.origin() == url.origin()).then_some(next)
}

fn starts_at(response: &Response, offset: u64) -> bool {
    let range = response
        .headers()
        .get(header::CONTENT_RANGE)
        .and_then(|v| v.to_str().ok());
    range.is_some_and(|text| text.starts_with(&format!("bytes {offset}-")))
}
