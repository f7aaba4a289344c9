//! Knows where each task's log is, and keeps it when the task leaves the node.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File, Metadata},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use shoal_runtime::rotated;
use shoal_types::{TaskId, object::Task, spec::stack_of};
use tokio::sync::Notify;
use tracing::warn;

use super::{
    index::Index,
    name::{LogName, Outcome, stack_key},
};
use crate::{engine::Engine, spawn::blocking};

/// Each search has a thread and a buffer.
const MAX_SEARCHES: usize = 256;
const MAX_SEARCHES_PER_STACK: usize = 64;

pub struct TaskLogs {
    /// The directory of kept logs. It must be on the containers' file system.
    pub(super) dir: PathBuf,
    /// The tasks that may have a container. Links are created under this lock.
    pub(super) live: Mutex<BTreeMap<TaskId, Live>>,
    pub(super) index: Mutex<Index>,
    /// Counts the logs that have been kept.
    pub(super) generation: AtomicU64,
    pub(super) has_grown: Notify,
    /// The stack of each search in progress.
    searches: Mutex<Vec<Weak<str>>>,
}

#[derive(Clone)]
pub(super) struct Live {
    task: Arc<Task>,
    pub(super) path: PathBuf,
    pub(super) is_assigned: bool,
}

impl TaskLogs {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            live: Mutex::default(),
            index: Mutex::default(),
            generation: AtomicU64::new(0),
            has_grown: Notify::new(),
            searches: Mutex::default(),
        }
    }

    /// Sets the node's tasks, and keeps the logs of those that have left. This must precede saving
    /// the assignments, because the next daemon would not know whose logs they are.
    pub fn assign(&self, tasks: &[Arc<Task>], path_of: &dyn Fn(&TaskId) -> PathBuf) {
        let mut live = self.live.lock();
        let mut left = std::mem::take(&mut *live);
        for task in tasks {
            let known = left.remove(&task.id);
            let entry = Live {
                task: task.clone(),
                path: known.map_or_else(|| path_of(&task.id), |known| known.path),
                is_assigned: true,
            };
            live.insert(task.id, entry);
        }

        for (id, mut entry) in left {
            if std::mem::take(&mut entry.is_assigned) {
                self.link(&entry);
            }
            live.insert(id, entry);
        }
    }

    /// Forgets the tasks that have left, and for which [`Self::keep`] will not be called.
    pub fn forget_left(&self, has_container: &dyn Fn(&TaskId) -> bool) {
        let mut live = self.live.lock();
        live.retain(|id, entry| entry.is_assigned || has_container(id));
    }

    /// Keeps the log of a task whose container is about to be deleted.
    pub fn keep(&self, task: &TaskId) {
        let mut live = self.live.lock();
        let Some(entry) = live.get(task) else {
            return;
        };
        self.link(entry);
        if !entry.is_assigned {
            live.remove(task);
        }
    }

    /// A failure must not prevent the container's removal, which may be what frees the disk.
    fn link(&self, entry: &Live) {
        let files = files_of(&entry.path);
        if files.iter().all(|(_, file)| file.len() == 0) {
            return;
        }

        let kept = self.dir.join(LogName::of(&entry.task).file_name());
        let linked = (0..).zip(&files).try_for_each(|(n, (from, file))| {
            let to = rotated(&kept, n);
            match fs::metadata(&to) {
                Ok(old) if old.ino() == file.ino() => return Ok(()),
                // The log has rotated since the task left.
                Ok(_) => fs::remove_file(&to)?,
                Err(_) => DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(&self.dir)?,
            }
            fs::hard_link(from, to)
        });
        if let Err(error) = linked {
            warn!(task.id = %entry.task.id, %error, "failed to keep the task's log");
        }

        if let Some(index) = &mut *self.index.lock() {
            index.insert(entry.task.id, LogName::of(&entry.task).into());
        }
        self.generation.fetch_add(1, Ordering::SeqCst);
        self.has_grown.notify_one();
    }

    /// Counts a search until the result is dropped. Returns `None` at a limit.
    pub(super) fn admit(&self, stack: &str) -> Option<Arc<str>> {
        let mut searches = self.searches.lock();
        searches.retain(|search| search.strong_count() > 0);
        let own = searches
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|other| **other == *stack);
        if own.count() >= MAX_SEARCHES_PER_STACK || searches.len() >= MAX_SEARCHES {
            return None;
        }

        let permit = Arc::<str>::from(stack);
        searches.push(Arc::downgrade(&permit));
        Some(permit)
    }

    /// Lists the live tasks of a stack, or of the whole node.
    pub(super) fn live_names(&self, stack: Option<&str>) -> Vec<LogName> {
        let live = self.live.lock();
        live.values()
            .filter(|entry| entry.is_in(stack))
            .map(|entry| LogName::of(&entry.task))
            .collect()
    }

    pub(super) fn kept_names(&self, stack: Option<&str>) -> io::Result<Vec<LogName>> {
        let key = stack.map(stack_key);
        let files = self.file_names()?;
        let names = files.iter().filter_map(|file| LogName::parse(file));
        Ok(names
            .filter(|name| key.as_ref().is_none_or(|key| name.stack == *key))
            .collect())
    }

    fn file_names(&self) -> io::Result<Vec<String>> {
        match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries?
                .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
                .collect(),
        }
    }

    /// Returns the places of a log in the order in which it passes through them.
    pub(super) fn paths(&self, name: &LogName) -> Vec<PathBuf> {
        let live = self.live.lock().get(&name.task).cloned();
        // The task may have ended since it was listed.
        let kept = [Outcome::Stopped, Outcome::Failed, Outcome::Complete].map(|outcome| {
            let name = name.clone();
            self.dir.join(LogName { outcome, ..name }.file_name())
        });
        live.map(|live| live.path).into_iter().chain(kept).collect()
    }

    pub(crate) fn has_assigned_tasks(&self, stack: &str) -> bool {
        let live = self.live.lock();
        live.values().any(|entry| entry.is_assigned_in(Some(stack)))
    }

    /// Deletes the kept logs of a stack, or all of them. This call blocks.
    pub(super) fn remove(&self, stack: Option<&str>) -> io::Result<()> {
        let mut live = self.live.lock();
        if live.values().any(|entry| entry.is_assigned_in(stack)) {
            let reason = "the node still has tasks that write to these logs";
            return Err(io::Error::new(ErrorKind::ResourceBusy, reason));
        }
        live.retain(|_, entry| !entry.is_in(stack));
        drop(live);

        for name in self.kept_names(stack)? {
            remove_files(&files_of(&self.dir.join(name.file_name())))?;
        }
        self.read_index()?;

        // The logs must not return after a power cut.
        match File::open(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            dir => dir?.sync_all(),
        }
    }
}

impl Live {
    fn is_assigned_in(&self, stack: Option<&str>) -> bool {
        self.is_assigned && self.is_in(stack)
    }

    fn is_in(&self, stack: Option<&str>) -> bool {
        stack.is_none() || stack_of(&self.task.service_labels) == stack
    }
}

/// Lists a log's files, the newest first.
pub(super) fn files_of(log: &Path) -> Vec<(PathBuf, Metadata)> {
    let paths = (0..u32::MAX).map(|n| rotated(log, n));
    paths
        .map_while(|path| fs::metadata(&path).ok().map(|file| (path, file)))
        .collect()
}

/// Removes the oldest file first, so that the rest is still found after a crash.
pub(super) fn remove_files(files: &[(PathBuf, Metadata)]) -> io::Result<()> {
    for (path, _) in files.iter().rev() {
        match fs::remove_file(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed?,
        }
    }
    Ok(())
}

impl Engine {
    pub fn task_logs(&self) -> &Arc<TaskLogs> {
        &self.inner.task_logs
    }

    /// Deletes a stack's kept logs. Fails while one of its tasks is assigned to the node.
    pub async fn remove_stack_logs(&self, stack: &str) -> io::Result<()> {
        let (logs, stack) = (self.task_logs().clone(), stack.to_owned());
        blocking(move || logs.remove(Some(&stack))).await
    }

    /// Deletes all kept logs, so that the node's next cluster cannot read them.
    pub async fn remove_task_logs(&self) -> io::Result<()> {
        let logs = self.task_logs().clone();
        logs.live.lock().clear();
        blocking(move || logs.remove(None)).await
    }
}
