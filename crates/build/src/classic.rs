//! The work that only the classic builder does: volume directories, and images of stages and of
//! failed steps.

use std::io::Write as _;

use serde_json::json;
use shoal_engine::{Ran, image::pattern::clean};
use shoal_types::text::error_chain;

use crate::{
    builder::{ActiveStep, Build},
    error::BuildError,
    layer::LayerWriter,
    state::State,
    steps::is_directory,
};

impl Build {
    /// Refuses a `VOLUME` whose path is a file, because no container of the image could start.
    pub(crate) fn check_volume(
        &self,
        state: &mut State,
        path: &str,
        active: &ActiveStep,
    ) -> Result<(), BuildError> {
        let over = self.files(state, active)?;
        match is_directory(&over, &format!("/{}", clean(path))) {
            Ok(_) => Ok(()),
            Err(error) => {
                Err(active.error(format!("cannot mount volume over existing file: {error}")))
            }
        }
    }

    /// Creates the missing directories of the image's volumes, before a `RUN`.
    pub(crate) async fn create_volume_directories(
        &self,
        state: &mut State,
        active: &ActiveStep,
    ) -> Result<(), BuildError> {
        let mut missing = state.settings.volumes();
        if missing.is_empty() {
            return Ok(());
        }
        let over = self.files(state, active)?;
        missing.retain(|path| matches!(is_directory(&over, path), Ok(false)));
        if missing.is_empty() {
            return Ok(());
        }

        let created_by = format!("VOLUME {}", missing.join(" "));
        self.charge(created_by.len(), active)?;
        let key = self
            .request
            .cache_key(&json!(["volumes", state.layers, missing, self.epoch]));
        let now = self.now();
        let kept = self.cached_or_write(&key, state.layers.clone(), active, move |out| {
            let mut layer = LayerWriter::new(out, &over, (0, 0), now).for_image();
            for path in missing {
                layer.enter(path.trim_matches('/').as_bytes())?;
            }
            layer.finish()?.flush()
        });

        let (image, _) = kept.await?;
        state.adopt(key, &image, &created_by);
        Ok(())
    }

    /// Stores the state as an image without a name, and returns its ID.
    pub(crate) async fn store_untagged(&self, state: &State) -> Result<String, BuildError> {
        let epoch = self.epoch.map(|time| time.to_string());
        let document = state.document(epoch.as_deref(), None);
        let stored = self.store.assemble(document, Vec::new(), &[]).await;
        let id = stored.map_err(|error| BuildError::Failed(error_chain(&error)))?;
        Ok(id.to_string())
    }

    /// Stores the files that a failed `RUN` left as an image that runs `words` again, and passes
    /// its ID to the client.
    pub(crate) async fn keep_failed_step(
        &self,
        state: &State,
        words: &[String],
        ran: Ran,
    ) -> Result<(), BuildError> {
        // No build looks this key up, so the failure is never reused.
        let key = self
            .request
            .cache_key(&json!(["failed", state.layers, words]));
        let kept = self.store.keep(&key, state.layers.clone(), move |file| {
            ran.pack(file, &[], None)
        });
        let image = kept
            .await
            .map_err(|error| BuildError::Failed(error_chain(&error)))?;

        let mut failed = state.clone();
        failed.adopt(key, &image, "a failed RUN");
        for (name, value) in state.environment() {
            failed.set_env(&name, &value);
        }
        failed.settings.set("Cmd", json!(words));
        for field in ["Entrypoint", "Healthcheck", "Labels", "Volumes"] {
            failed.settings.remove(field);
        }

        let id = self.store_untagged(&failed).await?;
        self.client.failed_step_kept(id);
        Ok(())
    }
}
