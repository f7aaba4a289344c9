//! What is on disk of users' containers: one file for each wanted one, and one for its latest run.
//!
//! A container exists from the renaming of its file until the deletion of that file. With `--rm` the file is where a boot
//! leaves nothing, and is not flushed. Runs are never flushed: a power cut can cost an exit code, not a container.
//!
//! A container that is to go has an empty file beside its record. That is not flushed either: file systems keep the order of such
//! changes, so it is on the disk before anything of the container is gone.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use shoal_types::ContainerId;
use tracing::warn;

use super::{Goal, GoalState, Run, Wanted};

/// Of files that name the containers which stand still for the engine, not for their users.
const HELD: &str = "held-";

/// Extensions of the files that say a container is to go, with its volumes or without.
const GONE: [&str; 2] = ["gone", "gone-with-volumes"];

/// Of records that this code writes.
const VERSION: u32 = 1;

#[derive(Debug, thiserror::Error)]
#[error("{action} {path}")]
pub struct RecordError {
    action: &'static str,
    path: PathBuf,
    #[source]
    source: io::Error,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    #[serde(flatten)]
    content: T,
}

/// Directories of records. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Records {
    /// Outlives the machine's boots.
    lasting: PathBuf,
    /// Emptied by each boot.
    volatile: PathBuf,
}

/// What was found of one container.
#[derive(Debug)]
pub(crate) enum Found {
    Whole(Box<Wanted>, Run),
    /// It exists, and cannot be read: nothing of it may be removed.
    Damaged(ContainerId),
}

impl Records {
    pub(crate) fn open(lasting: PathBuf, volatile: PathBuf) -> Result<Self, RecordError> {
        let records = Self { lasting, volatile };
        for root in [&records.lasting, &records.volatile] {
            for directory in ["containers", "runs"].map(|name| root.join(name)) {
                let mut builder = fs::DirBuilder::new();
                let made = builder.recursive(true).mode(0o700).create(&directory);
                made.map_err(failed("make", &directory))?;
            }
        }
        Ok(records)
    }

    /// All containers that exist.
    pub(crate) fn load(&self) -> Result<Vec<Found>, RecordError> {
        let mut found = Vec::new();
        for root in [&self.lasting, &self.volatile] {
            let directory = root.join("containers");
            for entry in fs::read_dir(&directory).map_err(failed("read", &directory))? {
                let path = entry.map_err(failed("read", &directory))?.path();
                let id = path.file_stem().and_then(|name| name.to_str());
                let Some(id) = id.and_then(|id| id.parse::<ContainerId>().ok()) else {
                    continue;
                };
                if path.extension().is_none_or(|kind| kind != "json") {
                    if !path.with_extension("json").exists() || !is_mark(&path) {
                        // Its writer was cut short before anybody was told of it, or its remover after all else.
                        let _ = fs::remove_file(&path);
                    }
                    continue;
                }
                match read::<Wanted>(&path) {
                    Ok(Some(mut wanted)) => {
                        if let Some(state) = marked(&path) {
                            let Goal { starts, boot, .. } = wanted.goal;
                            wanted.goal = Goal::new(state, starts, boot);
                        }
                        let run = read(&run_path(root, &id)).ok().flatten();
                        found.push(Found::Whole(Box::new(wanted), run.unwrap_or_default()));
                    }
                    Ok(None) => {}
                    Err(error) => {
                        let error = crate::error_chain(&error);
                        warn!(container.id = %id, error, "failed to read container; it is kept");
                        found.push(Found::Damaged(id));
                    }
                }
            }
        }
        Ok(found)
    }

    /// Writes what is wanted of a container. Blocks until it is on the disk, if it is to outlive a boot.
    pub(crate) fn store(&self, wanted: &Wanted) -> Result<(), RecordError> {
        if let GoalState::Gone { volumes } = wanted.goal.state {
            let mark = self.path(wanted).with_extension(GONE[usize::from(volumes)]);
            return fs::write(&mark, "").map_err(failed("write", &mark));
        }
        let flushed = !wanted.auto_remove;
        let path = self.path(wanted);
        write(&path, wanted, flushed)?;
        if flushed {
            sync_parent(&path)?;
        }
        Ok(())
    }

    pub(crate) fn store_run(&self, wanted: &Wanted, run: &Run) -> Result<(), RecordError> {
        write(
            &run_path(self.root(wanted), &wanted.blueprint.id),
            run,
            false,
        )
    }

    /// Notes that a container is about to be paused for a moment, in case that the engine ends in it.
    pub(crate) fn hold(&self, id: &ContainerId) -> io::Result<()> {
        fs::write(self.volatile.join(format!("{HELD}{id}")), "")
    }

    pub(crate) fn release(&self, id: &ContainerId) {
        let _ = fs::remove_file(self.volatile.join(format!("{HELD}{id}")));
    }

    /// Containers that an earlier engine paused for a moment, and left so.
    pub(crate) fn held(&self) -> Vec<ContainerId> {
        let entries = fs::read_dir(&self.volatile);
        let names = entries.into_iter().flatten().flatten();
        let id = |entry: fs::DirEntry| {
            let name = entry.file_name();
            name.to_str()?.strip_prefix(HELD)?.parse().ok()
        };
        names.filter_map(id).collect()
    }

    /// From here on the container does not exist.
    pub(crate) fn remove(&self, wanted: &Wanted) -> Result<(), RecordError> {
        let record = self.path(wanted);
        let marks = GONE.map(|extension| record.with_extension(extension));
        let run = run_path(self.root(wanted), &wanted.blueprint.id);
        // The marks last: without them it would be back.
        for path in [record.clone(), run].into_iter().chain(marks) {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(failed("remove", &path)(error));
                }
                _ => {}
            }
        }
        if wanted.auto_remove {
            return Ok(());
        }
        sync_parent(&record)
    }

    fn root(&self, wanted: &Wanted) -> &Path {
        if wanted.auto_remove {
            &self.volatile
        } else {
            &self.lasting
        }
    }

    fn path(&self, wanted: &Wanted) -> PathBuf {
        let name = format!("{}.json", wanted.blueprint.id);
        self.root(wanted).join("containers").join(name)
    }
}

fn is_mark(path: &Path) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str());
    extension.is_some_and(|extension| GONE.contains(&extension))
}

/// What the files beside a record say of the container's goal.
fn marked(record: &Path) -> Option<GoalState> {
    let is_there = |extension: &str| record.with_extension(extension).exists();
    let found = GONE.iter().rposition(|extension| is_there(extension))?;
    Some(GoalState::Gone {
        volumes: found == 1,
    })
}

fn run_path(root: &Path, id: &ContainerId) -> PathBuf {
    root.join("runs").join(format!("{id}.json"))
}

pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, RecordError> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other.map_err(failed("read", path))?,
    };
    let parsed = serde_json::from_slice::<Versioned<T>>(&bytes).map_err(io::Error::from);
    let record = parsed.map_err(failed("read", path))?;
    if record.version > VERSION {
        let later = io::Error::other(format!("it has the later version {}", record.version));
        return Err(failed("read", path)(later));
    }
    Ok(Some(record.content))
}

/// Replaces a file as a whole.
pub(crate) fn write<T: Serialize>(
    path: &Path,
    content: &T,
    flush: bool,
) -> Result<(), RecordError> {
    let bytes = serde_json::to_vec(&Versioned {
        version: VERSION,
        content,
    });
    let bytes = bytes.expect("records are plain data with string keys");
    let temporary = path.with_extension("new");
    let write = || {
        let mut open = fs::File::options();
        // It may hold passwords, among the variables.
        let mut file = open
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&temporary)?;
        file.write_all(&bytes)?;
        if flush {
            file.sync_data()?;
        } else if renameat_with(CWD, &temporary, CWD, path, RenameFlags::EXCHANGE).is_ok() {
            // ext4 writes a file out at once that is renamed over another.
            return fs::remove_file(&temporary);
        }
        fs::rename(&temporary, path)
    };
    write().map_err(failed("write", path))
}

pub(crate) fn sync_parent(path: &Path) -> Result<(), RecordError> {
    let parent = path.parent().unwrap_or(path);
    let synced = fs::File::open(parent).and_then(|directory| directory.sync_all());
    synced.map_err(failed("flush", parent))
}

pub(crate) fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> RecordError {
    let path = path.to_owned();
    move |source| RecordError {
        action,
        path,
        source,
    }
}

/// Another one after each boot (random(4)).
pub(crate) fn boot_id() -> String {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id");
    id.unwrap_or_default().trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::own::worker::tests::wanted;

    #[test]
    fn what_was_stored_is_found_and_what_was_half_written_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let roots = [directory.path().join("a"), directory.path().join("b")];
        let records = Records::open(roots[0].clone(), roots[1].clone()).unwrap();
        let lasting = wanted(1);
        let volatile = Wanted {
            auto_remove: true,
            ..wanted(2)
        };
        let run = Run {
            start: 3,
            ..Run::default()
        };
        for wanted in [&lasting, &volatile] {
            records.store(wanted).unwrap();
            records.store_run(wanted, &run).unwrap();
        }
        let half = roots[0].join(format!("containers/{}.new", wanted(3).blueprint.id));
        fs::write(&half, "{").unwrap();
        let damaged = wanted(4).blueprint.id;
        fs::write(roots[0].join(format!("containers/{damaged}.json")), "{").unwrap();

        let found = records.load().unwrap();
        assert_eq!(found.len(), 3);
        for found in found {
            match found {
                Found::Whole(read, its_run) => {
                    assert!([&lasting, &volatile].contains(&&*read));
                    assert_eq!(its_run, run);
                }
                Found::Damaged(id) => assert_eq!(id, damaged),
            }
        }
        assert!(!half.exists());
        // A boot empties one of the directories.
        fs::remove_dir_all(&roots[1]).unwrap();
        let records = Records::open(roots[0].clone(), roots[1].clone()).unwrap();
        assert_eq!(records.load().unwrap().len(), 2);
        // One that was about to go still is.
        let gone = GoalState::Gone { volumes: true };
        let going = Wanted {
            goal: Goal::new(gone, 1, boot_id()),
            ..lasting.clone()
        };
        records.store(&going).unwrap();
        let found = records.load().unwrap();
        let is_going =
            |found: &Found| matches!(found, Found::Whole(read, _) if read.goal.state == gone);
        assert!(found.iter().any(is_going), "{found:?}");
        records.remove(&going).unwrap();
        records.remove(&going).unwrap();
        assert_eq!(records.load().unwrap().len(), 1);
        let left = fs::read_dir(roots[0].join("containers")).unwrap();
        assert_eq!(left.count(), 1);
    }
}
