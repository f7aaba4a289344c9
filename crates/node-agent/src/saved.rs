//! Saves the last assignment set and per-task state, so that a node that restarts without a manager keeps its tasks and
//! networks. Secrets are never written; running tasks keep the files they have.
//!
//! Only the end of a scheduled run is flushed, because other saved state is not trusted after a reboot (see `restart`).

mod set_file;

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use shoal_engine::{boot_id, on_disk};
use shoal_transport::codec;
use shoal_types::{
    ContainerId, TaskId, TaskStatus, image::ImageRole, spec::PortConfig, wire::Assignments,
};

use self::set_file::SetFile;

#[derive(Debug, thiserror::Error)]
pub(crate) enum SaveError {
    #[error("failed to write {0}")]
    Write(PathBuf, #[source] io::Error),
    #[error(transparent)]
    Encode(#[from] codec::EncodeError),
}

#[derive(Debug, Clone)]
pub(crate) struct Saved {
    set: Arc<Mutex<SetFile>>,
    /// One marker file per task whose container was healthy, so that it keeps serving across a restart.
    healthy: PathBuf,
    /// One file per ended task with its final status, so that it does not start again.
    ended: PathBuf,
    /// One file per task with its host-mode ports.
    ports: PathBuf,
    /// One file per task with the `HostConfig` fields that `update` has changed, as JSON.
    updated: PathBuf,
    /// One file for each image that a registry has granted to a stack. It holds the image's reference.
    granted: PathBuf,
    /// The id of the boot in which the state was last written.
    boot: PathBuf,
    /// The tasks that may have files. The agent's pass looks up new tasks without the disk.
    with_files: Arc<Mutex<BTreeSet<TaskId>>>,
}

impl Saved {
    /// `volatile` is a directory that is empty after a reboot.
    pub(crate) fn new(directory: &Path, volatile: &Path) -> Self {
        let saved = Self {
            set: Arc::new(Mutex::new(SetFile::new(directory.join("assignments")))),
            healthy: directory.join("healthy"),
            ended: directory.join("ended"),
            ports: directory.join("ports"),
            updated: directory.join("updated"),
            granted: directory.join("granted"),
            boot: volatile.join("agent-boot"),
            with_files: Arc::default(),
        };
        let tasks = saved
            .task_files()
            .filter_map(|file| file.file_name().to_str()?.parse::<TaskId>().ok());
        saved.with_files.lock().extend(tasks);
        saved
    }

    /// Whether the state was written since the last boot.
    pub(crate) fn is_of_this_boot(&self) -> bool {
        fs::read_to_string(&self.boot).is_ok_and(|boot| boot.trim() == boot_id())
    }

    pub(crate) fn store_boot(&self) -> Result<(), SaveError> {
        let mut options = fs::File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        let file = options.open(&self.boot);
        file.and_then(|mut file| writeln!(file, "{}", boot_id()))
            .map_err(|source| SaveError::Write(self.boot.clone(), source))
    }

    /// Loads the saved set. Returns `None` if it is missing or unreadable; a manager sends it again.
    pub(crate) fn load(&self) -> Option<Arc<Assignments>> {
        self.set.lock().load().map(Arc::new)
    }

    /// Replaces the saved set.
    pub(crate) fn store(&self, set: &Assignments) -> Result<(), SaveError> {
        let mut public = Assignments {
            secrets: Vec::new(),
            ..set.clone()
        };
        // Only cluster images must be kept before the first session, because no registry has them.
        let images = &mut public.extensions.images;
        images.retain(|_, role| *role != ImageRole::Keep);
        public.extensions.private_images.clear();

        if let Some(router) = &mut public.extensions.router {
            router.redact();
        }
        self.set.lock().store(public)
    }

    /// Leaves the saved set in a form that the previous release can read.
    pub(crate) fn compact(&self) -> Result<(), SaveError> {
        self.set.lock().compact()
    }

    pub(crate) fn is_healthy(&self, task: &TaskId) -> bool {
        self.read_below(&self.healthy, task).is_some()
    }

    pub(crate) fn store_healthy(&self, task: &TaskId) -> Result<(), SaveError> {
        self.write_below(&self.healthy, task, b"")
    }

    /// Returns the task's final status, if it has ended.
    pub(crate) fn end_of(&self, task: &TaskId) -> Option<TaskStatus> {
        let bytes = self.read_below(&self.ended, task)?;
        codec::decode(&bytes).ok()
    }

    pub(crate) fn store_end(&self, task: &TaskId, status: &TaskStatus) -> Result<(), SaveError> {
        self.write_below(&self.ended, task, &codec::encode(status)?)
    }

    /// Makes the result of [`Self::store_end`] survive a power failure. Blocks.
    pub(crate) fn flush_end(&self, task: &TaskId) -> Result<(), SaveError> {
        // The file and its directory may both be new.
        let file = self.ended.join(task.as_str());
        file.ancestors().take(3).try_for_each(|path| {
            let flushed = fs::File::open(path).and_then(|opened| opened.sync_all());
            flushed.map_err(|source| SaveError::Write(path.to_owned(), source))
        })
    }

    pub(crate) fn ports_of(&self, task: &TaskId) -> Vec<PortConfig> {
        let bytes = self.read_below(&self.ports, task);
        let ports = bytes.and_then(|bytes| codec::decode(&bytes).ok());
        ports.unwrap_or_default()
    }

    pub(crate) fn store_ports(&self, task: &TaskId, ports: &[PortConfig]) -> Result<(), SaveError> {
        self.write_below(&self.ports, task, &codec::encode(&ports)?)
    }

    pub(crate) fn updated_of(&self, task: &TaskId) -> Map<String, Value> {
        let bytes = self.read_below(&self.updated, task);
        let fields = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        fields.unwrap_or_default()
    }

    pub(crate) fn store_updated(
        &self,
        task: &TaskId,
        fields: &Map<String, Value>,
    ) -> Result<(), SaveError> {
        let json = Value::Object(fields.clone()).to_string();
        self.write_below(&self.updated, task, json.as_bytes())
    }

    fn grant_path(&self, stack: &str, image: &str) -> PathBuf {
        let digest = Sha256::digest(format!("{image} {stack}"));
        self.granted
            .join(ContainerId::from_random(digest.into()).as_str())
    }

    pub(crate) fn is_granted(&self, stack: &str, image: &str) -> bool {
        self.grant_path(stack, image).exists()
    }

    /// Records that a registry has granted `image` to `stack`, and deletes the records of the images that are not `present`.
    pub(crate) fn store_granted(
        &self,
        stack: &str,
        image: &str,
        present: impl Fn(&str) -> bool,
    ) -> Result<(), SaveError> {
        for entry in fs::read_dir(&self.granted).into_iter().flatten().flatten() {
            if fs::read_to_string(entry.path()).is_ok_and(|image| !present(&image)) {
                // The next call tries again.
                let _ = fs::remove_file(entry.path());
            }
        }
        let path = self.grant_path(stack, image);
        let written = fs::create_dir_all(&self.granted).and_then(|()| fs::write(&path, image));
        written.map_err(|source| SaveError::Write(path, source))
    }

    fn of_tasks(&self) -> [&Path; 4] {
        [&self.healthy, &self.ended, &self.ports, &self.updated]
    }

    /// Forgets that the task was healthy and has ended, because it runs again.
    pub(crate) fn forget_run(&self, task: &TaskId) {
        for directory in [&self.healthy, &self.ended] {
            // If the end remains, the next agent only restarts the task once more.
            let _ = on_disk(|| fs::remove_file(directory.join(task.as_str())));
        }
    }

    fn task_files(&self) -> impl Iterator<Item = fs::DirEntry> {
        self.of_tasks()
            .into_iter()
            .flat_map(fs::read_dir)
            .flatten()
            .flatten()
    }

    fn read_below(&self, directory: &Path, task: &TaskId) -> Option<Vec<u8>> {
        if !self.with_files.lock().contains(task) {
            return None;
        }
        fs::read(directory.join(task.as_str())).ok()
    }

    /// The write is not atomic: a partial file is treated as missing.
    fn write_below(&self, directory: &Path, task: &TaskId, bytes: &[u8]) -> Result<(), SaveError> {
        self.with_files.lock().insert(*task);
        let path = directory.join(task.as_str());
        on_disk(|| fs::create_dir_all(directory).and_then(|()| fs::write(&path, bytes)))
            .map_err(|source| SaveError::Write(path, source))
    }

    /// Deletes the state of one task.
    pub(crate) fn forget_task(&self, task: &TaskId) {
        if !self.with_files.lock().remove(task) {
            return;
        }
        on_disk(|| {
            for directory in self.of_tasks() {
                // A file that remains is deleted by the next `prune`.
                let _ = fs::remove_file(directory.join(task.as_str()));
            }
        });
    }

    /// Deletes the state of tasks that are not `known`.
    pub(crate) fn prune(&self, known: impl Fn(&str) -> bool) {
        for entry in self.task_files() {
            if entry.file_name().to_str().is_none_or(|name| !known(name)) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    pub(crate) fn forget(&self) -> Result<(), SaveError> {
        self.set.lock().remove()
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::{
        Generation, SecretId, TaskState,
        object::{File, Secret},
    };

    use super::*;

    #[test]
    fn secrets_do_not_reach_the_disk() {
        let directory = tempfile::tempdir().unwrap();
        let saved = Saved::new(directory.path(), directory.path());
        assert_eq!(saved.load(), None);
        let secret = Secret::new(
            SecretId::from_random([1; 17]),
            "key",
            File::new(b"do not write me"),
        );
        let set = Assignments {
            generation: Generation(3),
            secrets: vec![Arc::new(secret)],
            ..Assignments::default()
        };
        // The second set is saved as a change.
        let mut first = Assignments::default();
        first.extensions.trusted_roots = vec!["a root".repeat(100)];
        saved.store(&first).unwrap();
        saved.store(&set).unwrap();
        let bytes = fs::read(directory.path().join("assignments")).unwrap();
        assert!(!bytes.windows(5).any(|w| w == b"do no"));
        let loaded = saved.load().unwrap();
        assert_eq!(
            (loaded.generation, &loaded.secrets[..]),
            (Generation(3), &[][..])
        );
        saved.forget().unwrap();
        saved.forget().unwrap();
        assert_eq!(saved.load(), None);
    }

    #[test]
    fn a_damaged_file_is_as_good_as_none() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("assignments"), b"\x07garbage").unwrap();
        let saved = Saved::new(directory.path(), directory.path());
        assert_eq!(saved.load(), None);
    }

    #[test]
    fn an_ended_task_is_known_until_it_is_forgotten() {
        let directory = tempfile::tempdir().unwrap();
        let saved = Saved::new(directory.path(), directory.path());
        let tasks = [1, 2].map(|n| TaskId::from_random([n; 17]));
        let failed = TaskStatus {
            state: TaskState::Failed,
            err: "task: non-zero exit (1)".to_owned(),
            ..TaskStatus::default()
        };
        for task in &tasks {
            assert_eq!(saved.end_of(task), None);
            assert!(saved.flush_end(task).is_err());
            saved.store_end(task, &failed).unwrap();
            saved.flush_end(task).unwrap();
            saved.store_healthy(task).unwrap();
            assert_eq!(saved.end_of(task), Some(failed.clone()));
        }
        saved.forget_task(&tasks[0]);
        assert_eq!(
            (saved.end_of(&tasks[0]), saved.is_healthy(&tasks[0])),
            (None, false)
        );
        saved.prune(|name| name != tasks[1].as_str());
        assert_eq!(
            (saved.end_of(&tasks[1]), saved.is_healthy(&tasks[1])),
            (None, false)
        );
    }

    #[test]
    fn records_are_of_this_boot_when_it_is_the_one_they_name() {
        let directory = tempfile::tempdir().unwrap();
        let saved = Saved::new(directory.path(), directory.path());
        assert!(!saved.is_of_this_boot());
        saved.store_boot().unwrap();
        assert!(saved.is_of_this_boot());
        fs::write(&saved.boot, "another").unwrap();
        assert!(!saved.is_of_this_boot());
    }
}
