//! Finds or pulls the images that a build uses.

use std::{io, sync::Arc};

use serde_json::json;
use shoal_engine::image::{
    Image, Platform, ProgressSink, PullError, PullProblem, Reference, RegistryError,
};
use shoal_types::text::error_chain;

use crate::{
    builder::{ActiveStep, Build},
    client::Event,
    error::BuildError,
    state::key,
};

impl Build {
    /// Returns the image or one of its other platforms, if the node has one that runs on `platform`.
    pub(crate) async fn local_image(
        &self,
        image: &Image,
        platform: &Platform,
    ) -> io::Result<Option<Arc<Image>>> {
        let own = image.config.platform();
        if !own.fits(platform)
            && let Some(other) = self.store.hold_platform(&image.id, platform).await?
        {
            return Ok(Some(other));
        }
        Ok(own
            .runs_on(platform)
            .then(|| self.store.hold(&image.id))
            .flatten())
    }

    /// Returns the node's image of this name, or else pulls it.
    pub(crate) async fn image(
        &self,
        name: &str,
        platform: &Platform,
        active: &ActiveStep,
    ) -> Result<Arc<Image>, BuildError> {
        let images = self.engine.images();
        let local = images.get(name).ok();
        let usable = self.request.local_name(images, name);
        let usable = usable.and_then(|name| images.get(&name).ok());
        if let Some(local) = usable.as_ref().filter(|_| !self.request.pull) {
            let held = self.local_image(local, platform).await;
            if let Some(image) = held.map_err(|error| active.error(error_chain(&error)))? {
                return Ok(image);
            }
        }
        let reference = Reference::parse(name).map_err(|error| {
            active.error(format!("failed to parse stage name {name:?}: {error}"))
        })?;
        let auth = self.credentials.registry_login(reference.domain()).await;
        let (client, step) = (self.client.clone(), active.id);
        let progress = ProgressSink::new(move |line| {
            client.report(Event::Progress {
                step,
                what: &line.status,
                id: line.id.as_deref().unwrap_or_default(),
                current: line.current,
                total: line.total,
            });
        });
        let full_name = reference.with_default_tag().familiar();
        let marker = |image: &Image| key(&json!(["pulled", full_name, image.id.as_str()]));
        // As in Docker, only the classic builder moves a tag of the user. A tag that a build has created follows the registry.
        let native = &self.shared.machine.native;
        let may_move_tag = local.is_none_or(|local| {
            platform.runs_on(native)
                && (self.request.is_classic || self.store.step(&marker(&local)).is_some())
        });
        // The platforms of one build pull the same name concurrently. The tag goes to the image that is native to this node.
        // A stack's build changes none of the node's tags.
        let sets_tag = may_move_tag
            && self.request.scope.is_none()
            && (!self.shared.is_multi_platform || platform.fits(native));
        let pulled = images.pull_for(name, platform.clone(), sets_tag, auth, progress);
        let image = pulled.await.map_err(|error| match &error {
            PullError::Registry(cause)
            | PullError::Failed {
                source: PullProblem::Registry(cause),
                ..
            } if cause.is_outage()
                || cause.is_not_found()
                || matches!(cause, RegistryError::Unauthorized { .. }) =>
            {
                BuildError::Outage {
                    problem: error_chain(&error),
                    lines: active.lines,
                }
            }
            _ => active.error(error_chain(&error)),
        })?;
        let held = self.store.hold(&image.id);
        let held =
            held.ok_or_else(|| active.error(format!("image {name} was removed during the pull")))?;
        let marker = marker(&held);
        if sets_tag && self.store.step(&marker).is_none() {
            let kept = self.store.keep(&marker, Vec::new(), |_| Ok(())).await;
            kept.map_err(|error| active.error(error_chain(&error)))?;
        }
        Ok(held)
    }
}
