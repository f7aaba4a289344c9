//! Lists containers in the [directory](shoal_runtime::LogView) that stands in for Docker's.

use serde_json::json;
use tracing::warn;

use crate::{
    container::{StepError, stand_ins::CONTAINERS},
    containers::Selection,
    engine::Engine,
    events::Subject,
    spawn::blocking,
    tools::Tools,
};

impl Engine {
    /// Creates the view with all existing containers. Later ones add themselves.
    pub(crate) async fn create_log_view(&self) -> Result<(), StepError> {
        let view = self.runtime().log_view();
        blocking(move || view.create())
            .await
            .map_err(StepError::transient)?;

        for container in self
            .containers(Selection::All)
            .await
            .map_err(StepError::transient)?
        {
            self.inner
                .tools
                .show_log(&container.subject(), &container.desired.image_id)
                .await;
        }
        Ok(())
    }
}

impl Tools {
    /// Adds a container to the view, if that exists. Its variables are omitted, because they may
    /// hold passwords.
    pub(crate) async fn show_log(&self, subject: &Subject, image_id: &str) {
        let (view, id) = (self.runtime.log_view(), subject.id);
        if !view.exists() {
            return;
        }

        let config = json!({
            "ID": id.as_str(),
            "Name": format!("/{}", subject.name),
            "Image": image_id,
            "LogPath": format!("{CONTAINERS}/{id}/{id}-json.log"),
            "Config": {"Image": subject.image, "Labels": subject.labels, "Env": []},
        })
        .to_string();
        let log = self.runtime.places(id.as_str()).log;
        if let Err(error) = blocking(move || view.add(id.as_str(), &log, config.as_bytes())).await {
            warn!(container.id = %id, %error, "failed to show the container's log to log shippers");
        }
    }
}
