//! Reports the host paths in which Compose tasks have left files on this node. The managers need
//! them after a restore, and to notice files that a service has left behind.
//!
//! It also reports the running tasks whose directory is no longer at its path, which makes the
//! leader check their projects.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use shoal_engine::volumes::find_replaced;
use shoal_types::{
    Desired, TaskId,
    object::{Task, TaskSlot},
    spec::{MountKind, VolumePolicy, stack_of},
    wire::Assignments,
};
use tokio::{task::spawn_blocking, time};
use tracing::warn;

use super::{Inner, report_file};
use crate::task::host_paths::mounted_by;

/// The most paths that a node remembers.
const LIMIT: usize = 1000;
/// The interval at which the paths are checked for files.
const RESCAN: Duration = Duration::from_secs(15);

/// Pairs of a stack's name and a path.
type Paths = BTreeSet<(String, PathBuf)>;

impl Inner {
    /// Keeps the node's description up to date. `file` stores the paths across restarts.
    pub(super) async fn track_host_paths(self: Arc<Self>, file: PathBuf) {
        let mut assignments = self.assignments.subscribe();
        let mounted_in = |set: &Option<Arc<Assignments>>| -> Paths {
            set.iter()
                .flat_map(|set| &set.tasks)
                .flat_map(|task| written_by(task))
                .collect()
        };

        loop {
            let mounted = mounted_in(&assignments.borrow());
            let (file, current) = (file.clone(), mounted.clone());
            let filled = spawn_blocking(move || scan(&file, &current))
                .await
                .unwrap_or_default();
            let is_idle = mounted.is_empty() && filled.is_empty();
            self.describe(|node| &mut node.extensions.host_paths, filled);

            // Both arms are cancel-safe. The sender lives as long as `self`.
            tokio::select! {
                _ = async { assignments.wait_for(|set| mounted_in(set) != mounted).await.is_ok() } => {}
                () = time::sleep(RESCAN), if !is_idle => {}
            }
        }
    }

    pub(super) async fn report_replaced_paths(self: Arc<Self>) {
        let mut assignments = self.assignments.subscribe();
        loop {
            let mut containers = Vec::new();
            let tasks = writers(assignments.borrow().as_deref());
            for task in &tasks {
                if let Ok(container) = self.engine.inspect(task.container().as_str()).await {
                    containers.push((*task, container));
                }
            }

            let scan = spawn_blocking(move || {
                containers.retain(|(_, container)| find_replaced(container, |_| true).is_some());
                containers.into_iter().map(|(task, _)| task).collect()
            });
            self.describe(
                |node| &mut node.extensions.tasks_with_replaced_paths,
                scan.await.unwrap_or_default(),
            );

            if tasks.is_empty() {
                // The sender lives as long as `self`.
                let has_writers = |set: &Option<Arc<_>>| !writers(set.as_deref()).is_empty();
                _ = assignments.wait_for(has_writers).await;
            }
            time::sleep(RESCAN).await;
        }
    }
}

/// Returns the tasks of projects that should run and can write to a host path.
fn writers(set: Option<&Assignments>) -> Vec<TaskId> {
    set.iter()
        .flat_map(|set| &set.tasks)
        .filter(|task| task.desired == Desired::Running)
        .filter(|task| mounted_by(task).any(|(_, read_only)| !read_only))
        .map(|task| task.id)
        .collect()
}

/// Returns the paths that the task can write to, unless it expects other files on each node.
fn written_by(task: &Task) -> Paths {
    let policy = task.service_labels.get(VolumePolicy::LABEL);
    let is_per_node = matches!(task.slot, TaskSlot::Node(_))
        || policy.is_some_and(|policy| policy == VolumePolicy::Any.as_str());
    if !task.extensions.compose || is_per_node {
        return Paths::new();
    }

    let stack = stack_of(&task.service_labels).unwrap_or_default();
    let mounts = task.spec.container.mounts.iter();
    let paths = mounts.filter_map(|mount| match &mount.kind {
        MountKind::Bind(bind) if !mount.read_only => Some((stack.to_owned(), bind.source.clone())),
        _other => None,
    });
    paths.collect()
}

/// Adds `mounted` to the paths in `file`, and returns those that have files. Blocks.
fn scan(file: &Path, mounted: &Paths) -> Paths {
    let bytes = fs::read(file).unwrap_or_default();
    let stored: Paths = serde_json::from_slice(&bytes).unwrap_or_default();
    let earlier = stored
        .difference(mounted)
        .filter(|(_, path)| has_files(path));
    let mut paths: Paths = mounted.iter().chain(earlier).take(LIMIT).cloned().collect();
    if paths != stored
        && let Err(error) = store(file, &paths)
    {
        warn!(path = %file.display(), %error, "failed to record the host paths of tasks");
    }

    paths.retain(|(_, path)| has_files(path));
    paths
}

pub(super) fn has_files(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.next().is_some(),
        Err(_) => fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() > 0),
    }
}

fn store(file: &Path, paths: &Paths) -> io::Result<()> {
    report_file::write(file, &serde_json::to_vec(paths)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_reported_for_as_long_as_it_has_files() {
        let root = tempfile::tempdir().unwrap();
        let (file, data) = (root.path().join("paths"), root.path().join("data"));
        let mounted = Paths::from([("app".to_owned(), data.clone())]);
        fs::create_dir(&data).unwrap();
        assert!(scan(&file, &mounted).is_empty());

        fs::write(data.join("rows"), "").unwrap();
        assert_eq!(scan(&file, &Paths::new()), mounted);

        fs::remove_file(data.join("rows")).unwrap();
        assert!(scan(&file, &Paths::new()).is_empty());
    }
}
