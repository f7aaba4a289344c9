//! Looks up steps in the node's build cache and in the sources of `--cache-from`.

use std::sync::{Arc, atomic::Ordering};

use serde_json::Value;
use shoal_engine::image::{BuildStore, CacheError, Digest, Image, Reference, Steps};
use shoal_types::text::error_chain;

use crate::{
    builder::{ActiveStep, Build},
    cache_source::{CacheSource, Imported},
    client::Event,
    error::BuildError,
    request::NoCache,
    state::STEPS_FIELD,
};

impl Build {
    /// Returns the cached result of running the step `key` on top of the layers `below`. The caller must have claimed the key.
    pub(crate) async fn cached_step(
        &self,
        key: &str,
        below: &[Digest],
        active: &ActiveStep,
    ) -> Option<Arc<Image>> {
        if !self.uses_cache(active.stage) {
            // Even with `--no-cache`, reuse a step that was created after this build started, so that services that are built
            // together share their common steps.
            let kept = self.store.step(key);
            return kept.filter(|step| step.created > Some(self.started_at));
        }
        // The classic builder trusts only the images that `--cache-from` names.
        let is_restricted = self.request.is_classic && !self.request.cache_from.is_empty();
        let kept = self.store.step(key);
        let is_trusted = |step: &Arc<Image>| !is_restricted || step.created > Some(self.started_at);
        if let Some(kept) = kept.filter(is_trusted) {
            return Some(kept);
        }
        let imported = self.imported.get_or_init(|| self.import(active)).await;
        // Later sources take precedence.
        for source in imported.iter().rev() {
            let Some((layer, created)) = source.steps().get(key) else {
                continue;
            };
            if let (Imported::Remote(cache), Some(layer)) = (source, layer)
                && let Err(error) = self.store.fetch_layer(cache, layer).await
            {
                let (layer, cause) = (layer.short(), error_chain(&error));
                self.warn(
                    active,
                    &format!("failed to import the cached layer {layer}: {cause}"),
                );
                continue;
            }
            self.shared.cache_grew.store(true, Ordering::Relaxed);
            let layers = below.iter().chain(layer).cloned().collect();
            // A step with a time in the future would count as new, and be reused even with `--no-cache`.
            let created = self.started_at.min(*created);
            let kept = self.store.keep_as_of(key, layers, created, |_| Ok(()));
            return kept.await.ok();
        }
        None
    }

    pub(crate) fn warn(&self, active: &ActiveStep, text: &str) {
        self.client.report(Event::Output {
            step: active.id,
            stream: 1,
            bytes: format!("{text}\n").as_bytes(),
        });
    }

    fn uses_cache(&self, stage: usize) -> bool {
        match &self.request.no_cache {
            NoCache::Never => true,
            NoCache::All => false,
            NoCache::Stages(names) => {
                let name = self.file.stages[stage].name.as_ref();
                !name.is_some_and(|name| names.contains(name))
            }
        }
    }

    /// Opens the sources of `--cache-from`. A missing source is not an error, because it does not exist yet when a pipeline first
    /// runs.
    async fn import(&self, active: &ActiveStep) -> Vec<Imported> {
        let mut all = Vec::new();
        for source in &self.request.cache_from {
            let opened = match source {
                CacheSource::Reference(name) => self.import_reference(name, active).await,
                CacheSource::Directory {
                    manifest, blobs, ..
                } => {
                    let cache = BuildStore::client_cache(blobs.clone(), manifest.clone()).await;
                    cache
                        .map(Imported::Remote)
                        .map_err(|error| active.error(error_chain(&error)))
                }
            };
            match opened {
                Ok(imported) => all.push(imported),
                Err(error) => {
                    let name = source.name();
                    self.warn(
                        active,
                        &format!("failed to import the cache from {name}: {error}"),
                    );
                }
            }
        }
        all
    }

    async fn import_reference(
        &self,
        name: &str,
        active: &ActiveStep,
    ) -> Result<Imported, BuildError> {
        // Prefer the local image, because a pull would replace its tag.
        let images = self.engine.images();
        let local = self.request.local_name(images, name);
        if let Some(own) = local.and_then(|name| images.get(&name).ok()) {
            let held = self
                .local_image(&own, &self.plan.platform)
                .await
                .ok()
                .flatten();
            // Only a multi-platform build pulls without moving the tag.
            let fallback = || {
                self.store
                    .hold(&own.id)
                    .filter(|_| !self.shared.is_multi_platform)
            };
            if let Some(image) = held.or_else(fallback) {
                return Ok(Imported::Image(steps_of(&image).unwrap_or_default()));
            }
        }
        let reference = Reference::parse(name).map_err(|error| active.error(error))?;
        let auth = self.credentials.registry_login(reference.domain()).await;
        match self.store.registry_cache(&reference, auth).await {
            Ok(cache) => Ok(Imported::Remote(cache)),
            Err(CacheError::NotACache) => {
                let image = self.image(name, &self.plan.platform, active).await?;
                Ok(Imported::Image(steps_of(&image).unwrap_or_default()))
            }
            Err(error) => Err(active.error(error_chain(&error))),
        }
    }
}

fn steps_of(image: &Image) -> Option<Steps> {
    let mut document: Value = serde_json::from_slice(image.config.raw()).ok()?;
    let mut steps: Steps = serde_json::from_value(document.get_mut(STEPS_FIELD)?.take()).ok()?;
    // Accept only the cached steps whose layers belong to this image.
    steps.retain(|_, (layer, _)| {
        layer
            .as_ref()
            .is_none_or(|layer| image.diff_ids().contains(layer))
    });
    Some(steps)
}
