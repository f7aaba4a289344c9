//! Queries about restore points, and the restores of whole projects.

use shoal_types::object::{SavedProject, kind, project::Restore};

use super::State;

impl State {
    /// Returns the current or last restore of `stack`.
    pub fn restore_of(&self, stack: &str) -> Option<&Restore> {
        self.project(stack)?.body.restore.as_deref()
    }

    /// Returns the current or last restore of each project, with the project's name.
    pub fn restores(&self) -> impl Iterator<Item = (&str, &Restore)> {
        self.projects()
            .filter_map(|own| Some((own.name.as_str(), own.body.restore.as_deref()?)))
    }

    /// Returns whether the operation with this epoch belongs to the restore of a project.
    pub fn is_restored_with_project(&self, volume: &str, epoch: u64) -> bool {
        self.restores()
            .filter_map(|(_, restore)| restore.progress.volumes.get(volume))
            .any(|part| part.epoch == epoch)
    }

    /// Returns the projects whose secrets, configs and images a restore may still need.
    pub fn saved_projects(&self) -> impl Iterator<Item = &SavedProject> {
        let points = self
            .list::<kind::LocalPoint>()
            .map(|point| &point.body.project);
        points.chain(self.restores().map(|(_, restore)| &restore.project))
    }
}
