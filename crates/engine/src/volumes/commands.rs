//! Volume operations for users. File system work runs on blocking threads.

#[cfg(test)]
mod tests;

use shoal_types::{ContainerId, text::error_chain};

use super::{PluginError, Volume, VolumeError, Volumes, mounted::MountError};
use crate::{
    blueprint::{MountPoint, VolumeUse},
    engine::{Engine, Inner},
    error::EngineError,
    owner::Stage,
    row::Row,
    spawn::blocking,
    standalone::GoalState,
};

impl Engine {
    /// Returns the volumes that the node has created or used.
    pub async fn list_volumes(&self) -> Result<Vec<Volume>, EngineError> {
        self.on_volume("list", "volumes", |volumes, _| volumes.list())
            .await
    }

    /// Like [`Self::list_volumes`], with all volumes of the plugins. Also returns a warning for each plugin that failed.
    pub async fn list_all_volumes(&self) -> Result<(Vec<Volume>, Vec<String>), EngineError> {
        self.on_volume("list", "volumes", |volumes, _| volumes.list_with_plugins())
            .await
    }

    /// Returns the names of the available volume plugins.
    pub async fn volume_plugins(&self) -> Vec<String> {
        let volumes = self.volumes().clone();
        blocking(move || volumes.drivers().for_each(|driver| driver.name)).await
    }

    pub async fn inspect_volume(&self, name: &str) -> Result<Volume, EngineError> {
        self.on_volume("get", name, Volumes::find).await
    }

    /// Like [`Self::inspect_volume`], with the path and the status that a plugin reports.
    pub async fn describe_volume(
        &self,
        name: &str,
    ) -> Result<(Volume, Option<serde_json::Value>), EngineError> {
        self.on_volume("get", name, Volumes::describe).await
    }

    /// Creates a volume, or returns the existing one unchanged.
    pub async fn create_volume(&self, wanted: VolumeUse) -> Result<Volume, EngineError> {
        let name = wanted.name.clone();
        self.on_volume("create", &name, move |volumes, _| {
            volumes.create(&wanted, None)
        })
        .await
    }

    /// Returns the size of a volume's files in bytes.
    pub async fn volume_size(&self, name: &str) -> Result<u64, EngineError> {
        self.on_volume("measure", name, Volumes::size).await
    }

    /// Measures a volume for the leader.
    pub async fn volume_usage(
        &self,
        name: &str,
    ) -> Result<shoal_types::wire::VolumeUsage, EngineError> {
        self.on_volume("measure", name, Volumes::measure).await
    }

    /// Unmounts and removes a volume. Fails with a conflict if a container uses it. With `force`, the node forgets a volume whose
    /// plugin is unavailable.
    pub async fn remove_volume(&self, name: &str, force: bool) -> Result<(), EngineError> {
        if shoal_types::host_path::is_reserved(name) && self.runs_with_volume(name) {
            return Err(EngineError::Conflict(format!(
                "remove {name}: volume is in use; stop the containers that mount its host path"
            )));
        }

        let mounted = &self.inner.tools.mounted;
        match mounted.release(name, || self.runs_with_volume(name)).await {
            // The removal sends `Unmount` again.
            Ok(()) | Err(MountError::PluginUnmount(_)) => {}
            Err(error) => {
                let error = error_chain(&error);
                return Err(EngineError::Failed(format!(
                    "failed to unmount volume {name}: {error}"
                )));
            }
        }
        let (inner, deleted) = (self.inner.clone(), self.deleted_users(name).await);
        self.on_volume("remove", name, move |volumes, name| {
            let users = || {
                let mut users = inner.users_of_volume(name, None);
                users.retain(|id| !deleted.contains(id));
                users
            };
            match volumes.remove(name, users) {
                Err(VolumeError::Plugin(error)) if force && !error.is_refusal() => {
                    volumes.remove_copy(name, None, users)
                }
                result => result,
            }
        })
        .await
    }

    /// Returns the IDs of the volume's managed containers that have ended and are no longer listed. Their owners are still
    /// cleaning up, but a user cannot see them, so they must not prevent the volume's removal.
    async fn deleted_users(&self, name: &str) -> Vec<String> {
        let rows = self.inner.containers().all();
        let mut deleted = Vec::new();
        for (id, row) in rows {
            if let Row::Managed(owner) = row
                && owner.stage() == Stage::Ended
                && has_volume(&owner.mounts(), name)
                && let Ok(state) = self.runtime().state(id.as_str()).await
                && owner.observe(state.as_ref()).is_none()
            {
                deleted.push(id.to_string());
            }
        }
        deleted
    }

    /// Returns whether a container that runs or is about to run mounts the volume.
    pub fn runs_with_volume(&self, name: &str) -> bool {
        self.others_run_with_volume(name, None)
    }

    /// Like [`Self::runs_with_volume`], but ignores the container `except`.
    pub fn others_run_with_volume(&self, name: &str, except: Option<ContainerId>) -> bool {
        let mut rows = self.inner.containers().all();
        rows.retain(|(id, _)| Some(*id) != except);
        let uses = self.volumes().mount_test(name);
        rows.iter().any(|(_, row)| match row {
            Row::Standalone(entry) => {
                let desired = entry.desired();
                let observed = entry.observed();
                // The goal of a container that exits by itself does not change.
                let has_ended =
                    observed.run.start == desired.goal.starts && observed.run.end.is_some();
                let is_active = observed.status.is_active()
                    || (desired.goal.state == GoalState::Running && !has_ended);
                is_active && desired.blueprint.mounts.iter().any(&uses)
            }
            Row::Managed(owner) => {
                owner.stage() == Stage::Active && owner.mounts().iter().any(&uses)
            }
        })
    }

    /// Runs a blocking operation. As in Docker, its error messages start with `action` and the volume's name.
    async fn on_volume<T: Send + 'static>(
        &self,
        action: &str,
        name: &str,
        operation: impl FnOnce(&Volumes, &str) -> Result<T, VolumeError> + Send + 'static,
    ) -> Result<T, EngineError> {
        let (volumes, owned) = (self.volumes().clone(), name.to_owned());
        let done = tokio::task::spawn_blocking(move || operation(&volumes, &owned)).await;
        done.map_err(EngineError::failed)?
            .map_err(|error| volume_error(action, name, &error))
    }
}

pub(crate) fn volume_error(action: &str, name: &str, error: &VolumeError) -> EngineError {
    let text = format!("{action} {name}: {}", error_chain(error));
    match error {
        VolumeError::NotFound { .. } => EngineError::Missing(error.to_string()),
        VolumeError::InUse { .. } => EngineError::Conflict(error.to_string()),
        VolumeError::OtherDriver { .. } => EngineError::Conflict(text),
        // A removal must not look as if the volume were missing.
        VolumeError::Plugin(PluginError::NotFound { name }) if action == "create" => {
            EngineError::NoPlugin {
                name: name.clone(),
                message: text,
            }
        }
        _ if error.is_invalid() => EngineError::Invalid(text),
        _ => EngineError::Failed(text),
    }
}

impl Inner {
    /// Returns the IDs of the containers that mount a volume, whether they run or not.
    pub(crate) fn users_of_volume(&self, name: &str, except: Option<ContainerId>) -> Vec<String> {
        let mut rows = self.containers().all();
        rows.retain(|(id, row)| {
            Some(*id) != except
                && match row {
                    Row::Standalone(entry) => has_volume(&entry.desired().blueprint.mounts, name),
                    Row::Managed(owner) => {
                        owner.stage() != Stage::Removed && has_volume(&owner.mounts(), name)
                    }
                }
        });
        rows.iter().map(|(id, _)| id.to_string()).collect()
    }
}

fn has_volume(mounts: &[MountPoint], name: &str) -> bool {
    mounts.iter().any(|mount| mount.volume_name() == Some(name))
}
