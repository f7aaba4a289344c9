//! Records which volumes hold the data of services, whether or not they have a home.

use std::fs;

use super::{TASK_DATA, Volume, VolumeError, Volumes, check_name};
use crate::json_file::{failed, sync_parent};

impl Volumes {
    /// Records that a task mounts the volume. Does nothing unless the data is in the data root.
    pub fn mark_task_data(&self, name: &str) -> Result<(), VolumeError> {
        if check_name(name).is_err() || self.has_task_data(name) {
            return Ok(());
        }

        let marker = self.dir.join(name).join(TASK_DATA);
        {
            let _changing = self.changing.lock();
            if !self
                .get(name)
                .is_ok_and(|volume| !volume.has_file_system() && !volume.is_anonymous())
            {
                return Ok(());
            }
            fs::write(&marker, "").map_err(failed("create", &marker))?;
        }
        Ok(sync_parent(&marker)?)
    }

    /// Whether a task has mounted the volume.
    pub fn has_task_data(&self, name: &str) -> bool {
        self.dir.join(name).join(TASK_DATA).exists()
    }

    /// Whether the volume was claimed, or has files that a service may need again.
    pub fn belongs_to_service(&self, volume: &Volume) -> bool {
        volume.epoch != 0 || (self.has_task_data(&volume.name) && !volume.is_empty())
    }
}
