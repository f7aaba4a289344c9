//! A registry client (OCI distribution-spec; Docker's Registry HTTP API v2).
//!
//! Invariants: returned content always matches the requested digest; credentials go only to the
//! registry and the token server it names; a request is retried after a network or server failure,
//! never after a rejection.

mod auth;
mod client;
mod endpoint;
mod error;
mod exchange;
mod manifest;
mod retry;
mod search;
mod session;
mod upload;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

pub use auth::{ParseAuthError, RegistryAuth};
pub use endpoint::RegistryConfig;
pub use error::{ConnectionError, RegistryConfigError, RegistryError, ResolveError};
pub use manifest::ManifestError;
pub(crate) use manifest::{
    DOCKER_MANIFEST, IndexEntry, MANIFEST_MAX, Manifest, OCI_CONFIG, OCI_INDEX, OCI_MANIFEST,
    build, choose, links,
};
pub use search::FoundRepository;
pub(crate) use session::{Found, Resolved, Session};
pub use shoal_http::{Proxies, mask_credentials};
pub(crate) use upload::MountResult;

use self::{
    auth::TokenCache,
    client::{ClientKind, Trust},
    endpoint::{Endpoint, Endpoints},
    exchange::{AccessScope, Exchange},
};
use crate::{catalog::Descriptor, digest::Digest, progress::ProgressSink, reference::Reference};

pub(crate) struct Registry {
    /// Replaced when the settings are reloaded.
    endpoints: Mutex<Arc<Endpoints>>,
    tokens: Arc<TokenCache>,
}

/// The reference, credentials and progress sink of a registry operation.
#[derive(Clone)]
pub(crate) struct RepositoryRequest<'a> {
    pub(crate) reference: &'a Reference,
    pub(crate) auth: Option<RegistryAuth>,
    pub(crate) progress: ProgressSink,
}

impl<'a> RepositoryRequest<'a> {
    /// Returns a request that reports no progress.
    pub(crate) fn new(reference: &'a Reference, auth: Option<RegistryAuth>) -> Self {
        let progress = ProgressSink::none();
        Self {
            reference,
            auth,
            progress,
        }
    }
}

impl Registry {
    pub(crate) fn new(config: RegistryConfig) -> Result<Self, RegistryConfigError> {
        Ok(Self {
            endpoints: Mutex::new(Arc::new(Endpoints::new(config)?)),
            tokens: Arc::default(),
        })
    }

    pub(crate) fn configure(&self, config: RegistryConfig) -> Result<(), RegistryConfigError> {
        *self.endpoints.lock() = Arc::new(Endpoints::new(config)?);
        Ok(())
    }

    fn endpoints(&self) -> Arc<Endpoints> {
        Arc::clone(&self.endpoints.lock())
    }

    pub(crate) fn proxies(&self) -> Arc<Proxies> {
        Arc::clone(&self.endpoints().proxies)
    }

    /// A client for any URL, which follows redirects.
    pub(crate) fn download_client(&self) -> Result<reqwest::Client, RegistryConfigError> {
        client::build(&Trust::System, ClientKind::Downloads, &self.proxies())
    }

    pub(crate) async fn login(
        &self,
        server: &Reference,
        auth: RegistryAuth,
    ) -> Result<(), RegistryError> {
        https_then_http(self.own_endpoints(server).await?, |endpoint, _| {
            // Use an empty token cache, because a cached token would not verify these credentials.
            let (auth, tokens) = (Some(auth.clone()), Arc::default());
            let (access, progress) = (AccessScope::default(), ProgressSink::none());
            let exchange = Exchange::new(endpoint, access, auth, tokens, true, progress);
            Session { exchange }.login()
        })
        .await
    }

    pub(crate) async fn search(
        &self,
        term: &str,
        limit: usize,
    ) -> Result<Vec<FoundRepository>, ResolveError> {
        let (domain, term) = search::split(term);
        // The appended path is a placeholder: only the host is used.
        let server = Reference::parse(&format!("{domain}/search"))?;
        let search =
            |endpoint, _| search::search_at(endpoint, self.tokens.clone(), &server, term, limit);
        Ok(https_then_http(self.own_endpoints(&server).await?, search).await?)
    }

    async fn own_endpoints(&self, reference: &Reference) -> Result<Vec<Endpoint>, RegistryError> {
        let mut endpoints = self.endpoints().of(reference.domain()).await?;
        endpoints.retain(|endpoint| endpoint.mirror.is_none());
        Ok(endpoints)
    }

    /// Fetches the referenced manifest from the first endpoint that has it, unless it is `known`.
    /// The returned session is bound to that endpoint. Mirrors before `first_mirror` are skipped.
    pub(crate) async fn find(
        &self,
        request: RepositoryRequest<'_>,
        first_mirror: usize,
        known: &(dyn Fn(&Digest) -> bool + Sync),
    ) -> Result<Found, RegistryError> {
        let reference = request.reference;
        self.try_endpoints_from(first_mirror, request, |session| {
            session.find(reference, known)
        })
        .await
    }

    /// Returns a session that writes to the repository, and may mount blobs from `sources`.
    pub(crate) async fn push_session(
        &self,
        request: RepositoryRequest<'_>,
        sources: Vec<String>,
    ) -> Result<Session, RegistryError> {
        let access = AccessScope {
            pushes: true,
            sources,
            ..AccessScope::pull(request.reference)
        };
        let endpoints = self.own_endpoints(request.reference).await?;
        https_then_http(endpoints, |endpoint, _| {
            let (auth, tokens) = (request.auth.clone(), Arc::clone(&self.tokens));
            let progress = request.progress.clone();
            let exchange = Exchange::new(endpoint, access.clone(), auth, tokens, true, progress);
            let session = Session { exchange };
            async move { session.ping().await.map(|()| session) }
        })
        .await
    }

    /// Fetches a manifest of any kind from another repository of the same registry.
    pub(crate) async fn document(
        &self,
        request: RepositoryRequest<'_>,
        repository: &str,
        digest: &Digest,
    ) -> Result<Bytes, RegistryError> {
        let name = format!("{}/{repository}@{digest}", request.reference.domain());
        let reference = Reference::parse(&name).expect("both parts come from parsed references");
        let request = RepositoryRequest {
            reference: &reference,
            ..request
        };
        let read = |session: Session| {
            let name = &name;
            async move { session.document(digest.as_str(), Some(digest), name).await }
        };
        self.try_endpoints(request, read).await.map(|(_, raw)| raw)
    }

    /// Tries the endpoints in order until one succeeds.
    pub(crate) async fn try_endpoints<T, F: Future<Output = Result<T, RegistryError>>>(
        &self,
        request: RepositoryRequest<'_>,
        operation: impl Fn(Session) -> F,
    ) -> Result<T, RegistryError> {
        self.try_endpoints_from(0, request, operation).await
    }

    async fn try_endpoints_from<T, F: Future<Output = Result<T, RegistryError>>>(
        &self,
        first_mirror: usize,
        request: RepositoryRequest<'_>,
        operation: impl Fn(Session) -> F,
    ) -> Result<T, RegistryError> {
        let (reference, auth) = (request.reference, &request.auth);
        let session = |endpoint, auth, is_last| {
            let (access, tokens) = (AccessScope::pull(reference), Arc::clone(&self.tokens));
            let progress = request.progress.clone();
            let exchange = Exchange::new(endpoint, access, auth, tokens, is_last, progress);
            Session { exchange }
        };
        let mut mirrors = self.endpoints().of(reference.domain()).await?;
        let own = mirrors.split_off(mirrors.partition_point(|endpoint| endpoint.mirror.is_some()));
        for mirror in mirrors.into_iter().skip(first_mirror) {
            let open = |auth| session(mirror.clone(), auth, false);
            let mut answer = operation(open(mirror.login.clone())).await;
            // Docker logs in to a mirror with the credentials for Docker Hub. A mirror is a third
            // party, so it receives them only if it requires a login for all access.
            if matches!(answer, Err(RegistryError::Denied { .. }))
                && auth.is_some()
                && mirror.login.is_none()
                && mirror.is_confidential()
                && matches!(
                    open(None).login().await,
                    Err(RegistryError::Unauthorized { .. })
                )
            {
                answer = operation(open(auth.clone())).await;
            }
            match answer {
                Ok(answer) => return Ok(answer),
                Err(error) => mirror_failed(&error),
            }
        }
        https_then_http(own, |endpoint, is_last| {
            operation(session(endpoint, auth.clone(), is_last))
        })
        .await
    }
}

pub(crate) fn mirror_failed(error: &(dyn std::error::Error + 'static)) {
    tracing::warn!(error, "registry mirror failed; trying the next endpoint");
}

/// Tries a registry's own endpoints: HTTPS, and then plain HTTP if that is allowed and HTTPS got no response. The second
/// argument of `attempt` is true for the last endpoint.
async fn https_then_http<T, F: Future<Output = Result<T, RegistryError>>>(
    endpoints: Vec<Endpoint>,
    attempt: impl Fn(Endpoint, bool) -> F,
) -> Result<T, RegistryError> {
    let mut endpoints = endpoints.into_iter();
    let https = endpoints.next().expect("every registry has an endpoint");
    let http = endpoints.next();
    let first = attempt(https, http.is_none()).await;
    match (first, http) {
        (Err(first), Some(http)) if first.is_connection() => {
            let second = attempt(http, true).await;
            second.map_err(|second| first.then_without_tls(second))
        }
        (answer, _) => answer,
    }
}

/// Fetches manifests from registries, for callers without an image store.
pub struct Manifests {
    registry: Registry,
    auth: Option<RegistryAuth>,
}

impl Manifests {
    pub fn new(
        config: RegistryConfig,
        auth: Option<RegistryAuth>,
    ) -> Result<Self, RegistryConfigError> {
        let registry = Registry::new(config)?;
        Ok(Self { registry, auth })
    }

    /// Fetches the manifest or index that `reference` names, for an image or any other artifact.
    pub async fn get(&self, reference: &str) -> Result<(Descriptor, Bytes), ResolveError> {
        let reference = Reference::parse(reference)?.with_default_tag();
        let request = RepositoryRequest::new(&reference, self.auth.clone());
        let wanted = &reference;
        let read = |session: Session| async move { session.any(wanted).await };
        Ok(self.registry.try_endpoints(request, read).await?)
    }
}
