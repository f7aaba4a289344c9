//! Registry operations that transfer no layers: logins, searches, tags and digests.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;

use crate::{
    catalog::Descriptor,
    digest::ImageId,
    document::ImageDocument,
    hello,
    platform::Platform,
    reference::{HUB, HUB_LEGACY, Reference},
    registry::{
        Found, FoundRepository, IndexEntry, Manifest, OCI_CONFIG, RegistryAuth, RegistryConfig,
        RegistryConfigError, RegistryError, RepositoryRequest, ResolveError, Session, choose,
    },
    store::ImageStore,
};

/// A registry's description of a reference (`GET /distribution/{name}/json`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DistributionInfo {
    pub descriptor: Descriptor,
    pub platforms: Vec<Platform>,
}

impl DistributionInfo {
    /// Describes an image without a manifest. The digest is that of its configuration, which is the image's ID.
    fn of_config(config: &ImageDocument) -> Self {
        Self {
            descriptor: Descriptor::of(OCI_CONFIG, config.raw()),
            platforms: vec![config.platform()],
        }
    }
}

impl ImageStore {
    /// Replaces the registry settings. Running transfers keep their connections.
    pub fn set_registries(&self, config: RegistryConfig) -> Result<(), RegistryConfigError> {
        self.inner.registry.configure(config)
    }

    /// The tags of a repository, in the registry's order.
    pub fn tags<'a>(
        &'a self,
        repository: &'a str,
        auth: Option<RegistryAuth>,
    ) -> BoxFuture<'a, Result<Vec<String>, ResolveError>> {
        Box::pin(async move {
            let reference = Reference::parse(repository)?;
            if hello::serves(&reference) {
                return Ok(vec!["latest".to_owned()]);
            }
            let request = RepositoryRequest::new(&reference, auth);
            Ok(self
                .inner
                .registry
                .try_endpoints(request, Session::tags)
                .await?)
        })
    }

    /// Verifies credentials with the registry that they name, or with Docker Hub if they name none.
    pub fn login(&self, auth: RegistryAuth) -> BoxFuture<'_, Result<(), ResolveError>> {
        Box::pin(async move {
            let server = auth.server_address.as_str();
            let server = server.split_once("://").map_or(server, |(_, rest)| rest);
            let domain = match server.split('/').next() {
                None | Some("") => HUB,
                Some(host) => host,
            };
            // Parse the host as part of an image reference with a placeholder path. A host without a dot is parsed as a Docker
            // Hub namespace, and is rejected below.
            let reference = Reference::parse(&format!("{domain}/login"))?;
            if !matches!(domain, HUB | HUB_LEGACY) && reference.domain() != domain {
                return Err(ResolveError::Server(domain.to_owned()));
            }
            Ok(self.inner.registry.login(&reference, auth).await?)
        })
    }

    /// Resolves a reference that no registry is known to have: `name@ID`, or the tag of an image that was neither pulled
    /// from that repository nor pushed to it. The built-in image is excluded, because every node has it.
    pub fn resolve_local(&self, reference: &str) -> Option<DistributionInfo> {
        let reference = Reference::parse(reference).ok()?.with_default_tag();
        if hello::serves(&reference) {
            return None;
        }
        let catalog = self.inner.catalog();
        let image = if let Some(digest) = reference.digest() {
            catalog.stored(&ImageId(digest.clone()))?
        } else {
            let id = catalog.tag(&reference.tag_key()?)?;
            let repository = reference.name();
            // An image from another node has its ID as a digest.
            let is_of_registry = |key: &str| {
                let parts = key.split_once('@');
                parts.is_some_and(|(name, digest)| name == repository && digest != id.as_str())
            };
            if catalog.digests_of(id).any(is_of_registry) {
                return None;
            }
            catalog.stored(id)?
        };
        Some(DistributionInfo::of_config(&image.document))
    }

    /// Resolves `reference` in its registry, without pulling it.
    pub fn resolve_digest<'a>(
        &'a self,
        reference: &'a str,
        auth: Option<RegistryAuth>,
    ) -> BoxFuture<'a, Result<DistributionInfo, ResolveError>> {
        Box::pin(async move {
            let reference = Reference::parse(reference)?.with_default_tag();
            if hello::serves(&reference) {
                let image = hello::pull(self, &reference).await?;
                return Ok(DistributionInfo::of_config(&image.config));
            }
            let request = RepositoryRequest::new(&reference, auth);
            let resolved = self
                .inner
                .registry
                .try_endpoints(request, |session| session.resolve(&reference))
                .await?;
            let platforms = match &resolved.manifest {
                Manifest::Index(entries) => entries
                    .iter()
                    .filter_map(|entry| entry.platform.clone())
                    .collect(),
                Manifest::Image { config, .. } => {
                    let raw = resolved.session.small_blob(config).await?;
                    vec![ImageDocument::parse(&raw)?.platform()]
                }
            };
            Ok(DistributionInfo {
                descriptor: resolved.descriptor,
                platforms,
            })
        })
    }

    /// Fetches the configuration of `image` from its registry. Of several platforms, it prefers this host's.
    pub fn remote_config<'a>(
        &'a self,
        image: &'a str,
        auth: Option<RegistryAuth>,
    ) -> BoxFuture<'a, Result<Option<ImageDocument>, ResolveError>> {
        Box::pin(async move {
            let reference = Reference::parse(image)?.with_default_tag();
            if hello::serves(&reference) {
                return Ok(None);
            }

            let request = RepositoryRequest::new(&reference, auth);
            let resolved = self
                .inner
                .registry
                .try_endpoints(request, |session| session.resolve(&reference))
                .await?;
            let mut manifest = resolved.manifest;
            if let Manifest::Index(entries) = &manifest
                && let Some(entry) = choose(entries, &Platform::host())
                    .ok()
                    .or_else(|| entries.first())
            {
                manifest = resolved
                    .session
                    .manifest_by_digest(&entry.descriptor.digest)
                    .await?
                    .1;
            }

            let Manifest::Image { config, .. } = &manifest else {
                return Ok(None);
            };
            Ok(Some(ImageDocument::parse(
                &resolved.session.small_blob(config).await?,
            )?))
        })
    }

    /// Returns the digest that a tag has in its registry. The manifest is fetched only if a `HEAD`
    /// request, which rate limits do not count, gives no digest.
    pub fn tag_digest<'a>(
        &'a self,
        tag: &'a str,
        auth: Option<RegistryAuth>,
    ) -> BoxFuture<'a, Result<String, ResolveError>> {
        Box::pin(async move {
            let reference = Reference::parse(tag)?.with_default_tag();
            if hello::serves(&reference) {
                return Ok(self
                    .resolve_digest(tag, None)
                    .await?
                    .descriptor
                    .digest
                    .to_string());
            }

            let request = RepositoryRequest::new(&reference, auth);
            Ok(
                match self.inner.registry.find(request, 0, &|_| true).await? {
                    Found::Known(digest) => digest.to_string(),
                    Found::New(resolved) => resolved.descriptor.digest.to_string(),
                },
            )
        })
    }

    /// Returns the digest of the manifest that a Linux node of each of the `architectures` would
    /// pull for `image`, if there is one.
    pub fn platform_manifests<'a>(
        &'a self,
        image: &'a str,
        auth: Option<RegistryAuth>,
        architectures: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Result<BTreeMap<String, String>, ResolveError>> {
        Box::pin(async move {
            let reference = Reference::parse(image)?;
            if hello::serves(&reference) {
                // Each node runs its own version, whatever the digest is.
                return Ok(architectures
                    .iter()
                    .map(|name| (name.clone(), String::new()))
                    .collect());
            }

            let request = RepositoryRequest::new(&reference, auth);
            let resolved = self
                .inner
                .registry
                .try_endpoints(request, |session| session.resolve(&reference));
            let resolved = match resolved.await {
                Err(RegistryError::ManifestUnknown { .. }) => return Ok(BTreeMap::new()),
                resolved => resolved?,
            };
            let entries = match resolved.manifest {
                Manifest::Index(entries) => entries,
                Manifest::Image { config, .. } => {
                    let raw = resolved.session.small_blob(&config).await?;
                    vec![IndexEntry {
                        descriptor: resolved.descriptor,
                        platform: Some(ImageDocument::parse(&raw)?.platform()),
                        annotations: BTreeMap::new(),
                    }]
                }
            };

            let manifests = architectures.iter().filter_map(|name| {
                let platform = Platform {
                    architecture: name.clone(),
                    variant: None,
                    ..Platform::host()
                };
                Some((
                    name.clone(),
                    choose(&entries, &platform)
                        .ok()?
                        .descriptor
                        .digest
                        .to_string(),
                ))
            });
            Ok(manifests.collect())
        })
    }

    /// Searches for repositories on Docker Hub, or on another registry if the term begins with its host.
    pub async fn search(
        &self,
        term: &str,
        limit: usize,
    ) -> Result<Vec<FoundRepository>, ResolveError> {
        self.inner.registry.search(term, limit).await
    }
}
