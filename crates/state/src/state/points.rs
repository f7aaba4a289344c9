//! Queries about restore points, and the restores of whole projects.

use shoal_types::object::{RestoreProgress, SavedProject, kind};

use super::State;

impl State {
    /// Returns the current or last restore of `stack`.
    pub fn restore_of(&self, stack: &str) -> Option<&RestoreProgress> {
        let record = self.get_by_name::<kind::ProjectRestore>(stack)?;
        Some(&record.body.progress)
    }

    /// Returns whether the operation with this epoch belongs to the restore of a project.
    pub fn is_restored_with_project(&self, volume: &str, epoch: u64) -> bool {
        self.list::<kind::ProjectRestore>()
            .filter_map(|record| record.body.progress.volumes.get(volume))
            .any(|part| part.epoch == epoch)
    }

    /// Returns the projects whose secrets, configs and images a restore may still need.
    pub fn saved_projects(&self) -> impl Iterator<Item = &SavedProject> {
        let points = self
            .list::<kind::LocalPoint>()
            .map(|point| &point.body.project);
        points.chain(
            self.list::<kind::ProjectRestore>()
                .map(|restore| &restore.body.project),
        )
    }
}
