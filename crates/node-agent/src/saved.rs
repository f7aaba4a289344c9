//! The last assignment set, on disk: a node that restarts while no manager answers goes on with the
//! tasks and networks it had. Secrets are never written; tasks that use them keep the files they have.
//!
//! Nothing here is flushed to the disk: what a boot loses, the next one does without (`restart`).

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use serde_json::{Map, Value};
use shoal_transport::codec;
use shoal_types::{TaskId, TaskStatus, spec::PortConfig, wire::Assignments};
use tracing::warn;

#[derive(Debug, thiserror::Error)]
pub(crate) enum SaveError {
    #[error("write {path}")]
    Write {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Encode(#[from] codec::EncodeError),
}

#[derive(Debug, Clone)]
pub(crate) struct Saved {
    path: PathBuf,
    /// A file of this directory says of a task that its container was healthy: it keeps serving over a restart.
    healthy: PathBuf,
    /// A file of this directory has the last status of a task that has ended, which must not begin anew.
    ended: PathBuf,
    /// A file of this directory has the ports of the node that lead to a task.
    ports: PathBuf,
    /// One file per task with the `HostConfig` fields that `update` has changed, as JSON.
    updated: PathBuf,
    /// Says in which boot the records were written last. It is where a boot leaves nothing, and names the boot
    /// for the case that one does.
    boot: PathBuf,
}

impl Saved {
    /// `volatile` is a directory that a boot empties.
    pub(crate) fn new(directory: &Path, volatile: &Path) -> Self {
        Self {
            path: directory.join("assignments"),
            healthy: directory.join("healthy"),
            ended: directory.join("ended"),
            ports: directory.join("ports"),
            updated: directory.join("updated"),
            boot: volatile.join("agent-boot"),
        }
    }

    /// Whether the machine still runs as it did when the records were written.
    pub(crate) fn is_of_this_boot(&self) -> bool {
        fs::read_to_string(&self.boot).is_ok_and(|boot| boot == boot_id())
    }

    pub(crate) fn store_boot(&self) -> Result<(), SaveError> {
        let mut options = fs::File::options();
        let file = options
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&self.boot);
        file.and_then(|mut file| file.write_all(boot_id().as_bytes()))
            .map_err(|source| SaveError::Write {
                path: self.boot.clone(),
                source,
            })
    }

    /// What was saved; `None` when nothing was, or it can't be read any more (a manager will send it
    /// again).
    pub(crate) fn load(&self) -> Option<Arc<Assignments>> {
        let bytes = match fs::read(&self.path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => {
                warn!(path = %self.path.display(), %error, "saved assignments not readable");
                return None;
            }
        };
        match codec::decode::<Assignments>(&bytes) {
            Ok(set) => Some(Arc::new(set)),
            Err(error) => {
                warn!(path = %self.path.display(), %error, "saved assignments not usable");
                None
            }
        }
    }

    /// Replaces what was saved.
    pub(crate) fn store(&self, set: &Assignments) -> Result<(), SaveError> {
        let public = Assignments {
            secrets: Vec::new(),
            ..set.clone()
        };
        let bytes = codec::encode(&public)?;
        let temporary = self.path.with_extension("new");
        fs::write(&temporary, bytes)
            .and_then(|()| fs::rename(&temporary, &self.path))
            .map_err(|source| SaveError::Write {
                path: self.path.clone(),
                source,
            })
    }

    pub(crate) fn is_healthy(&self, task: &TaskId) -> bool {
        self.healthy.join(task.as_str()).exists()
    }

    pub(crate) fn store_healthy(&self, task: &TaskId) -> Result<(), SaveError> {
        write_below(&self.healthy, task, b"")
    }

    /// How the task has ended, if it has.
    pub(crate) fn end_of(&self, task: &TaskId) -> Option<TaskStatus> {
        let bytes = fs::read(self.ended.join(task.as_str())).ok()?;
        codec::decode(&bytes).ok()
    }

    pub(crate) fn store_end(&self, task: &TaskId, status: &TaskStatus) -> Result<(), SaveError> {
        write_below(&self.ended, task, &codec::encode(status)?)
    }

    pub(crate) fn ports_of(&self, task: &TaskId) -> Vec<PortConfig> {
        let bytes = fs::read(self.ports.join(task.as_str())).ok();
        let ports = bytes.and_then(|bytes| codec::decode(&bytes).ok());
        ports.unwrap_or_default()
    }

    pub(crate) fn store_ports(&self, task: &TaskId, ports: &[PortConfig]) -> Result<(), SaveError> {
        write_below(&self.ports, task, &codec::encode(&ports)?)
    }

    pub(crate) fn updated_of(&self, task: &TaskId) -> Map<String, Value> {
        let bytes = fs::read(self.updated.join(task.as_str())).ok();
        let fields = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        fields.unwrap_or_default()
    }

    pub(crate) fn store_updated(
        &self,
        task: &TaskId,
        fields: &Map<String, Value>,
    ) -> Result<(), SaveError> {
        let json = Value::Object(fields.clone()).to_string();
        write_below(&self.updated, task, json.as_bytes())
    }

    fn of_tasks(&self) -> [&Path; 4] {
        [&self.healthy, &self.ended, &self.ports, &self.updated]
    }

    /// Forgets what is known of one task.
    pub(crate) fn forget_task(&self, task: &TaskId) {
        for directory in self.of_tasks() {
            // What could not be removed goes with the next pruning.
            let _ = fs::remove_file(directory.join(task.as_str()));
        }
    }

    /// Forgets the tasks that are not `known`.
    pub(crate) fn prune(&self, known: impl Fn(&str) -> bool) {
        let directories = self.of_tasks().into_iter();
        let entries = directories.flat_map(fs::read_dir).flatten().flatten();
        for entry in entries {
            if entry.file_name().to_str().is_none_or(|name| !known(name)) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    pub(crate) fn forget(&self) -> Result<(), SaveError> {
        match fs::remove_file(&self.path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => Err(SaveError::Write {
                path: self.path.clone(),
                source,
            }),
            _ => Ok(()),
        }
    }
}

/// A file that is half written when the daemon is killed is as good as none.
fn write_below(directory: &Path, task: &TaskId, bytes: &[u8]) -> Result<(), SaveError> {
    let path = directory.join(task.as_str());
    fs::create_dir_all(directory)
        .and_then(|()| fs::write(&path, bytes))
        .map_err(|source| SaveError::Write { path, source })
}

/// Another one after each boot (`random(4)`).
fn boot_id() -> String {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id");
    id.unwrap_or_default()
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
            saved.store_end(task, &failed).unwrap();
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
