//! Deletes the volumes, logs and images of a removed stack.

use futures_util::future::BoxFuture;
use shoal_image::{Image, Removal, private_prefix};
use shoal_types::{
    object::{PurgeReport, PurgeRequest, PurgeVerdict},
    spec::stack_of,
    text::error_chain,
};
use tracing::info;

use crate::{
    engine::Engine, error::EngineError, owner::Stage, row::Row, spawn::blocking, volumes::Volume,
};

impl Engine {
    /// Returns whether a task of `stack` still has a container or a log. The logs learn of new
    /// assignments only when those are saved, which can be after the last container has gone.
    pub fn has_tasks_of(&self, stack: &str) -> bool {
        if self.task_logs().has_assigned_tasks(stack) {
            return true;
        }

        let rows = self.inner.containers().all();
        rows.iter().any(|(_, row)| match row {
            Row::Managed(owner) if owner.stage() != Stage::Removed => owner
                .describe()
                .is_some_and(|own| stack_of(&own.blueprint.spec.labels) == Some(stack)),
            _other => false,
        })
    }

    /// Deletes the data of a stack that has no tasks on this node.
    pub fn purge_stack<'a>(&'a self, request: &'a PurgeRequest) -> BoxFuture<'a, PurgeReport> {
        Box::pin(async move {
            if let Some(report) = self.volumes().purge_answer(request.key) {
                return report;
            }

            let mut report = PurgeReport::default();
            match self.list_volumes().await {
                Ok(volumes) => {
                    for volume in volumes {
                        self.purge_volume(request, volume, &mut report).await;
                    }
                }
                Err(error) => report.error = Some(error_chain(&error)),
            }
            if let Err(error) = self.remove_stack_logs(&request.stack).await {
                report.error = Some(format!("failed to delete the logs: {error}"));
            }
            self.purge_images(request).await;

            let (volumes, request) = (self.volumes().clone(), request.clone());
            blocking(move || {
                volumes.purge_replicas(&request, &mut report);
                if report.error.is_none() {
                    volumes.store_purge_answer(request.key, &report);
                }
                report
            })
            .await
        })
    }

    async fn purge_volume(&self, request: &PurgeRequest, volume: Volume, report: &mut PurgeReport) {
        let (name, has_plugin) = (volume.name, volume.plugin.is_some());
        let is_mounted = || {
            (shoal_types::host_path::is_reserved(&name) && self.runs_with_volume(&name))
                || self
                    .records()
                    .iter()
                    .any(|record| record.blueprint.volumes().any(|used| used.name == name))
        };

        let reason = match request.judge(&name, &volume.labels) {
            PurgeVerdict::Unrelated => return,
            PurgeVerdict::Keep(cause) => cause.message().to_owned(),
            PurgeVerdict::Delete if is_mounted() => "a container mounts it".to_owned(),
            // A plugin's volume gets the label on each node that mounts it, whoever created it.
            PurgeVerdict::Delete
                if has_plugin && !name.starts_with(&format!("{}_", request.stack)) =>
            {
                "it has a plugin and a name of its own".to_owned()
            }
            PurgeVerdict::Delete => match self.remove_volume(&name, false).await {
                Ok(()) | Err(EngineError::Missing(_)) => {
                    info!(
                        volume.name = name,
                        stack = request.stack,
                        "deleted a volume of a removed stack"
                    );
                    report.removed.insert(name);
                    return;
                }
                // Another node may have deleted it already, so a retry might never succeed.
                Err(error) if has_plugin => error_chain(&error),
                Err(error) => {
                    report.error = Some(error_chain(&error));
                    return;
                }
            },
        };
        report.kept.insert(name, reason);
    }

    /// Removes the images that were built or copied for the stack, unless something else needs them.
    async fn purge_images(&self, request: &PurgeRequest) {
        for image in self.images().list() {
            let names = image_names(request, &image);
            if names.is_empty()
                || self
                    .kept_images()
                    .is_none_or(|kept| kept.contains(&image.id))
            {
                continue;
            }

            for name in names {
                if let Err(error) = self.remove_image(&name, Removal::default()).await {
                    info!(image = name, %error, "failed to remove an image of a removed stack");
                }
            }
        }
    }
}

/// Returns the tags or the ID by which `image` is removed with the stack. The result is empty if
/// the image may belong to someone else.
fn image_names(request: &PurgeRequest, image: &Image) -> Vec<String> {
    let (stack, id) = (request.stack.as_str(), image.id.as_str());
    let private = private_prefix(stack);
    let is_built = image.built_for.as_ref().map(|owner| owner == stack);

    // A token can name any ID, so a listed ID counts only for a copy that no user has asked for.
    let is_own = is_built == Some(true)
        || image.files_stack() == Some(stack)
        || (image.is_evictable && request.data.images.contains(id));
    if image.repo_tags.is_empty() {
        return is_own.then(|| id.to_owned()).into_iter().collect();
    }

    let mut tags = image.repo_tags.clone();
    tags.retain(|tag| {
        tag.starts_with(&private) || (is_own && tag.starts_with(&format!("{stack}-")))
    });

    // A build can give a private tag to an existing image. Removing its last tag would delete it.
    if is_built == Some(false) && !is_own && tags.len() == image.repo_tags.len() {
        tags.clear();
    }
    tags
}
