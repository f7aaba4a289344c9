//! Looks up steps in the node's build cache and in the `--cache-from` images.

use std::sync::Arc;

use serde_json::Value;
use shoal_engine::image::{Digest, Image};

use crate::{
    builder::{ActiveStep, Build},
    client::Event,
    request::NoCache,
    state::{STEPS_FIELD, Steps},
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
        let (layer, created) = imported.get(key)?;
        let layers = below.iter().chain(layer).cloned().collect();
        self.store
            .keep_as_of(key, layers, *created, |_| Ok(()))
            .await
            .ok()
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

    /// Imports the cached steps of the `--cache-from` images. A missing image is not an error, because the image does not exist
    /// yet when a pipeline first runs.
    async fn import(&self, active: &ActiveStep) -> Steps {
        let mut all = Steps::new();
        for name in &self.request.cache_from {
            let name = name
                .split(',')
                .find_map(|part| part.strip_prefix("ref="))
                .unwrap_or(name);
            // Prefer the local image, because a pull would replace its tag.
            let own = self.engine.images().get(name).ok();
            let found = match own.and_then(|image| self.store.hold(&image.id)) {
                Some(image) => Ok(image),
                None => self.image(name, &self.plan.platform, active).await,
            };
            match found {
                Ok(image) => all.extend(steps_of(&image).unwrap_or_default()),
                Err(error) => self.client.report(Event::Output {
                    step: active.id,
                    stream: 1,
                    bytes: format!("failed to import the cache from {name}: {error}\n").as_bytes(),
                }),
            }
        }
        all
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
