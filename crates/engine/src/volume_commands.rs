//! Volume operations for users. File system work runs on blocking threads.

use std::collections::BTreeMap;

use shoal_types::{ContainerId, text::error_chain};

use crate::{
    blueprint::MountPoint,
    engine::{Engine, Inner},
    error::EngineError,
    owner::Stage,
    row::Row,
    standalone::GoalState,
    volumes::{Volume, VolumeError, Volumes},
};

impl Engine {
    pub async fn list_volumes(&self) -> Result<Vec<Volume>, EngineError> {
        self.on_volume("list", "volumes", |volumes, _| volumes.list())
            .await
    }

    pub async fn inspect_volume(&self, name: &str) -> Result<Volume, EngineError> {
        self.on_volume("get", name, Volumes::get).await
    }

    /// Creates a volume, or returns the existing one unchanged.
    pub async fn create_volume(
        &self,
        name: &str,
        labels: BTreeMap<String, String>,
        options: BTreeMap<String, String>,
    ) -> Result<Volume, EngineError> {
        self.on_volume("create", name, move |volumes, name| {
            volumes.ensure(name, &labels, &options, None)
        })
        .await
    }

    /// Returns the size of a volume's files in bytes.
    pub async fn volume_size(&self, name: &str) -> Result<u64, EngineError> {
        self.on_volume("measure", name, Volumes::size).await
    }

    /// Unmounts and removes a volume. Fails with a conflict if a container uses it.
    pub async fn remove_volume(&self, name: &str) -> Result<(), EngineError> {
        let mounted = &self.inner.tools.mounted;
        let released = mounted.release(name, || self.runs_with_volume(name)).await;
        released.map_err(|error| {
            let error = error_chain(&error);
            EngineError::Failed(format!("failed to unmount volume {name}: {error}"))
        })?;
        let inner = self.inner.clone();
        self.on_volume("remove", name, move |volumes, name| {
            volumes.remove(name, || inner.users_of_volume(name, None))
        })
        .await
    }

    /// Returns whether a container that runs or is about to run mounts the volume.
    pub fn runs_with_volume(&self, name: &str) -> bool {
        let rows = self.inner.containers().all();
        rows.iter().any(|(_, row)| match row {
            Row::Standalone(entry) => {
                let desired = entry.desired();
                let is_active =
                    entry.observed().status.is_active() || desired.goal.state == GoalState::Running;
                is_active && has_volume(&desired.blueprint.mounts, name)
            }
            Row::Managed(owner) => {
                owner.stage() == Stage::Active && has_volume(&owner.mounts(), name)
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
            .map_err(|error| match error {
                VolumeError::NotFound { .. } => EngineError::Missing(error.to_string()),
                VolumeError::InUse { .. } => EngineError::Conflict(error.to_string()),
                _ if error.is_invalid() => {
                    EngineError::Invalid(format!("{action} {name}: {error}"))
                }
                _ => EngineError::Failed(format!("{action} {name}: {}", error_chain(&error))),
            })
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
