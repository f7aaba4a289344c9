//! Stores standalone containers on disk: one file for the desired state of each, and one for its latest run.
//!
//! A container exists from the moment its record is renamed into place until the record is deleted. The record of an `--rm`
//! container is in the volatile directory and is not flushed. Runs are never flushed, so a power failure can lose an exit code
//! but not a container.
//!
//! A pending removal is marked by an empty file next to the record. The marker is not flushed either: file systems keep metadata
//! changes in order, so it reaches the disk before any of the container's files are deleted.
//!
//! On a full disk, a stop is stored as a symbolic link next to the record, which needs no data block, and a run is stored in the
//! volatile directory. The next successful write replaces them.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::{DirBuilderExt, symlink},
    path::{Path, PathBuf},
};

use shoal_fs::Durability;
use shoal_types::{ContainerId, text::error_chain};
use tracing::warn;

use super::{Desired, Goal, GoalState, Run};
use crate::json_file::{RecordError, failed, read, remove, sync_parent, write, write_as};

/// The prefix of the files that mark containers which the engine paused for a commit.
const HELD: &str = "held-";

/// The file extensions that mark a pending removal. The second one also requests the removal of anonymous volumes.
const GONE: [&str; 2] = ["gone", "gone-with-volumes"];

/// The extension of the symbolic link that marks a container as stopped. The link's target holds the goal's start count and
/// boot ID.
const STOPPED: &str = "stopped";

/// The directories that hold the records. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Records {
    /// The directory for records that survive a reboot.
    lasting: PathBuf,
    /// The directory that is emptied by a reboot.
    volatile: PathBuf,
}

/// The result of loading all containers.
#[derive(Debug, Default)]
pub(crate) struct Loaded {
    pub(crate) whole: Vec<(Desired, Run)>,
    /// Containers whose records cannot be read, so none of their data may be removed.
    pub(crate) damaged: BTreeSet<ContainerId>,
}

impl Records {
    pub(crate) fn open(lasting: PathBuf, volatile: PathBuf) -> Result<Self, RecordError> {
        let records = Self { lasting, volatile };
        for root in [&records.lasting, &records.volatile] {
            for directory in ["containers", "runs"].map(|name| root.join(name)) {
                let mut builder = fs::DirBuilder::new();
                let made = builder.recursive(true).mode(0o700).create(&directory);
                made.map_err(failed("create", &directory))?;
            }
        }
        Ok(records)
    }

    /// Loads all containers.
    pub(crate) fn load(&self) -> Result<Loaded, RecordError> {
        let mut found = Loaded::default();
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
                        // This file was left behind by an interrupted write or removal.
                        let _ = fs::remove_file(&path);
                    }
                    continue;
                }
                match read::<Desired>(&path) {
                    Ok(Some(mut desired)) => {
                        if let Some(state) = marked(&path) {
                            let Goal { starts, boot, .. } = desired.goal;
                            desired.goal = Goal::new(state, starts, boot);
                        } else if let Some(goal) = marked_stopped(&path, &desired.goal) {
                            desired.goal = goal;
                        }
                        let run_in = |root: &Path| read(&run_path(root, &id)).ok().flatten();
                        let run = run_in(&self.volatile).or_else(|| run_in(root));
                        found.whole.push((desired, run.unwrap_or_default()));
                    }
                    Ok(None) => {}
                    Err(error) => {
                        let error = error_chain(&error);
                        warn!(container.id = %id, error, "failed to read the container's configuration; ignoring the container and keeping its files");
                        found.damaged.insert(id);
                    }
                }
            }
        }
        Ok(found)
    }

    /// Saves a container's desired state. Blocks until it is flushed, unless the record is volatile.
    pub(crate) fn store(&self, desired: &Desired) -> Result<(), RecordError> {
        if let GoalState::Gone { volumes } = desired.goal.state {
            let mark = self
                .path(desired)
                .with_extension(GONE[usize::from(volumes)]);
            return fs::write(&mark, "").map_err(failed("write", &mark));
        }
        let path = self.path(desired);
        let durability = if desired.auto_remove {
            Durability::Volatile
        } else {
            Durability::Durable
        };
        write_as(&path, desired, durability)?;
        // Ignore a failure to remove the stop marker. A leftover marker either agrees with the record, or belongs to an earlier
        // start and is ignored.
        let _ = fs::remove_file(path.with_extension(STOPPED));
        Ok(())
    }

    /// Marks the container as stopped on disk. This is used when the disk is too full to rewrite the record.
    pub(crate) fn store_stop(&self, desired: &Desired) -> Result<(), RecordError> {
        let mark = self.path(desired).with_extension(STOPPED);
        let target = PathBuf::from(format!("{} {}", desired.goal.starts, desired.goal.boot));
        if fs::read_link(&mark).ok().as_ref() != Some(&target) {
            let fresh = mark.with_extension("stopping");
            let _ = fs::remove_file(&fresh);
            let linked = symlink(&target, &fresh).and_then(|()| fs::rename(&fresh, &mark));
            linked.map_err(failed("write", &mark))?;
        }
        sync_parent(&mark)
    }

    pub(crate) fn store_run(&self, desired: &Desired, run: &Run) -> Result<(), RecordError> {
        let id = &desired.blueprint.id;
        let written = write(&run_path(self.root(desired), id), run);
        if !desired.auto_remove {
            let spare = run_path(&self.volatile, id);
            if written.is_ok() || write(&spare, run).is_err() {
                let _ = fs::remove_file(spare);
            }
        }
        written
    }

    /// Marks a container as paused for a commit or an export, so that the next daemon resumes it after a crash. Returns `false`
    /// if it already has that mark.
    pub(crate) fn hold(&self, id: &ContainerId) -> io::Result<bool> {
        match fs::File::create_new(self.volatile.join(format!("{HELD}{id}"))) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            created => created.map(|_| true),
        }
    }

    pub(crate) fn release(&self, id: &ContainerId) {
        let _ = fs::remove_file(self.volatile.join(format!("{HELD}{id}")));
    }

    /// Returns the containers that are paused for a commit or an export, possibly by a previous daemon.
    pub(crate) fn held(&self) -> Vec<ContainerId> {
        let entries = fs::read_dir(&self.volatile);
        let names = entries.into_iter().flatten().flatten();
        let id = |entry: fs::DirEntry| {
            let name = entry.file_name();
            name.to_str()?.strip_prefix(HELD)?.parse().ok()
        };
        names.filter_map(id).collect()
    }

    /// Deletes the record, after which the container no longer exists.
    pub(crate) fn remove(&self, desired: &Desired) -> Result<(), RecordError> {
        let record = self.path(desired);
        let marks = [STOPPED, GONE[0], GONE[1]].map(|extension| record.with_extension(extension));
        let runs =
            [&self.lasting, &self.volatile].map(|root| run_path(root, &desired.blueprint.id));
        // Remove the markers last. Otherwise, a crash could leave a record without its removal marker, and the container would
        // reappear.
        for path in [record.clone()].into_iter().chain(runs).chain(marks) {
            remove(&path)?;
        }
        if desired.auto_remove {
            return Ok(());
        }
        sync_parent(&record)
    }

    fn root(&self, desired: &Desired) -> &Path {
        if desired.auto_remove {
            &self.volatile
        } else {
            &self.lasting
        }
    }

    fn path(&self, desired: &Desired) -> PathBuf {
        let name = format!("{}.json", desired.blueprint.id);
        self.root(desired).join("containers").join(name)
    }
}

fn is_mark(path: &Path) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str());
    extension.is_some_and(|extension| extension == STOPPED || GONE.contains(&extension))
}

/// Returns the goal that a removal marker sets, if there is one.
fn marked(record: &Path) -> Option<GoalState> {
    let is_there = |extension: &str| record.with_extension(extension).exists();
    let found = GONE.iter().rposition(|extension| is_there(extension))?;
    Some(GoalState::Gone {
        volumes: found == 1,
    })
}

/// Returns the goal that a stop marker sets, unless the `stored` goal belongs to a later start.
fn marked_stopped(record: &Path, stored: &Goal) -> Option<Goal> {
    let target = fs::read_link(record.with_extension(STOPPED)).ok()?;
    let (starts, boot) = target.to_str()?.split_once(' ')?;
    let starts = starts
        .parse()
        .ok()
        .filter(|starts| *starts >= stored.starts)?;
    Some(Goal::new(GoalState::STOPPED, starts, boot.to_owned()))
}

fn run_path(root: &Path, id: &ContainerId) -> PathBuf {
    root.join("runs").join(format!("{id}.json"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::standalone::worker::tests::desired;

    #[test]
    fn a_stop_mark_holds_until_the_next_start() {
        let directory = tempfile::tempdir().unwrap();
        let records =
            Records::open(directory.path().join("a"), directory.path().join("b")).unwrap();
        let goal = || records.load().unwrap().whole.remove(0).0.goal;
        let mut running = desired(1);
        records.store(&running).unwrap();
        records.store_stop(&running).unwrap();
        // Loading keeps the mark.
        for _ in 0..2 {
            assert!(matches!(goal().state, GoalState::Stopped { .. }));
        }
        // A crash between writing the record and removing the mark.
        running.goal.starts += 1;
        write(&records.path(&running), &running).unwrap();
        assert_eq!(goal(), running.goal);
    }

    #[test]
    fn what_was_stored_is_found_and_what_was_half_written_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let roots = [directory.path().join("a"), directory.path().join("b")];
        let records = Records::open(roots[0].clone(), roots[1].clone()).unwrap();
        let lasting = desired(1);
        let volatile = Desired {
            auto_remove: true,
            ..desired(2)
        };
        let run = Run {
            start: 3,
            ..Run::default()
        };
        for desired in [&lasting, &volatile] {
            records.store(desired).unwrap();
            records.store_run(desired, &run).unwrap();
        }
        let half = roots[0].join(format!("containers/{}.new", desired(3).blueprint.id));
        fs::write(&half, "{").unwrap();
        let damaged = desired(4).blueprint.id;
        fs::write(roots[0].join(format!("containers/{damaged}.json")), "{").unwrap();

        let found = records.load().unwrap();
        assert_eq!((found.whole.len(), found.damaged), (2, [damaged].into()));
        for (read, its_run) in found.whole {
            assert!([&lasting, &volatile].contains(&&read));
            assert_eq!(its_run, run);
        }
        assert!(!half.exists());
        // A reboot empties the volatile directory.
        fs::remove_dir_all(&roots[1]).unwrap();
        let records = Records::open(roots[0].clone(), roots[1].clone()).unwrap();
        let counts = || {
            let found = records.load().unwrap();
            (found.whole.len(), found.damaged.len())
        };
        assert_eq!(counts(), (1, 1));
        // A pending removal survives the reboot.
        let gone = GoalState::Gone { volumes: true };
        let going = Desired {
            goal: Goal::new(gone, 1, shoal_runtime::boot_id()),
            ..lasting.clone()
        };
        records.store(&going).unwrap();
        let found = records.load().unwrap();
        let is_going = |(read, _): &(Desired, Run)| read.goal.state == gone;
        assert!(found.whole.iter().any(is_going), "{found:?}");
        records.remove(&going).unwrap();
        records.remove(&going).unwrap();
        assert_eq!(counts(), (0, 1));
        let left = fs::read_dir(roots[0].join("containers")).unwrap();
        assert_eq!(left.count(), 1);
    }
}
