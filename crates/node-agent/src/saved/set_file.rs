//! The file of the saved assignment set: a complete set, and then the changes since it was written.
//!
//! Each change is appended as its length, its checksum and its encoding. A power cut can only damage
//! the end of the file, so the intact part always describes a set that the node has had.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::PathBuf,
};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use sha2::{Digest, Sha256};
use shoal_fs::Durability;
use shoal_transport::codec::{self, DecodeError};
use shoal_types::{
    object::Task,
    wire::{AssignmentChanges, Assignments},
};
use tracing::warn;

use super::SaveError;

/// Loading applies each change to the whole set, so this bounds its time.
const MAX_CHANGES: usize = 64;

#[derive(Debug)]
pub(super) struct SetFile {
    path: PathBuf,
    /// `None` until this agent has written the file, and after an error.
    content: Option<Content>,
}

#[derive(Debug)]
struct Content {
    set: Assignments,
    /// The bytes of the complete set, and of the whole file.
    base: usize,
    length: usize,
    changes: usize,
}

impl SetFile {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            content: None,
        }
    }

    /// Returns `None` if the set is missing or unreadable.
    pub(super) fn load(&self) -> Option<Assignments> {
        let path = self.path.display();
        let bytes = match fs::read(&self.path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => {
                warn!(%path, %error, "failed to read the saved assignments");
                return None;
            }
        };
        decode(&bytes)
            .inspect_err(|error| warn!(%path, %error, "failed to decode the saved assignments"))
            .ok()
    }

    pub(super) fn store(&mut self, set: Assignments) -> Result<(), SaveError> {
        // A config that no task uses any more must leave the disk.
        let old = self.content.take();
        let old = old.filter(|old| old.changes < MAX_CHANGES && old.set.configs == set.configs);
        let Some(old) = old else {
            return self.replace(set);
        };

        let change = frame(&AssignmentChanges::between(&old.set, &set, Task::eq))?;
        let length = old.length + change.len();
        if length > 2 * old.base || self.append(old.length, &change).is_err() {
            return self.replace(set);
        }
        self.content = Some(Content {
            set,
            length,
            changes: old.changes + 1,
            base: old.base,
        });
        Ok(())
    }

    /// Merges the changes into the set. The previous release reads only such a file.
    pub(super) fn compact(&mut self) -> Result<(), SaveError> {
        match self.content.take_if(|content| content.changes > 0) {
            Some(content) => self.replace(content.set),
            None => Ok(()),
        }
    }

    pub(super) fn remove(&mut self) -> Result<(), SaveError> {
        self.content = None;
        match fs::remove_file(&self.path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(SaveError::Write(self.path.clone(), source))
            }
            _ => Ok(()),
        }
    }

    fn replace(&mut self, set: Assignments) -> Result<(), SaveError> {
        let bytes = codec::encode(&set)?;
        shoal_fs::replace(&self.path, &bytes, Durability::Unflushed)
            .map_err(|source| SaveError::Write(self.path.clone(), source))?;

        self.content = Some(Content {
            set,
            base: bytes.len(),
            length: bytes.len(),
            changes: 0,
        });
        Ok(())
    }

    /// Fails unless the file has the `length` with which this agent left it.
    fn append(&self, length: usize, change: &[u8]) -> io::Result<()> {
        let mut file = File::options().append(true).open(&self.path)?;
        if file.metadata()?.len() != length as u64 {
            return Err(io::ErrorKind::InvalidData.into());
        }
        file.write_all(change)?;

        // This starts the writeback without waiting for it, as the renaming of a complete set does.
        // If it fails, the kernel writes the change within 30 seconds.
        let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        Ok(())
    }
}

fn decode(bytes: &[u8]) -> Result<Assignments, DecodeError> {
    let (base, mut rest) = match codec::decode(bytes) {
        Err(DecodeError::Trailing { extra, .. }) => bytes.split_at(bytes.len() - extra),
        without_changes => return without_changes,
    };

    let mut set = codec::decode(base)?;
    while let Some(next) = unframe(&mut rest).and_then(|change| change.apply(&set).ok()) {
        set = next;
    }
    Ok(set)
}

fn checksum(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes).into()
}

fn frame(change: &AssignmentChanges) -> Result<Vec<u8>, SaveError> {
    let body = codec::encode(change)?;
    let length = (body.len() as u64).to_le_bytes();
    Ok([&length[..], &checksum(&body), &body].concat())
}

/// Takes the next change from `bytes`, unless it is incomplete or damaged.
fn unframe(bytes: &mut &[u8]) -> Option<AssignmentChanges> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (sum, rest) = rest.split_first_chunk()?;
    let (body, rest) = rest.split_at_checked(u64::from_le_bytes(*length).try_into().ok()?)?;

    *bytes = rest;
    codec::decode(body).ok().filter(|_| checksum(body) == *sum)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_types::{Generation, TaskId};

    use super::*;

    /// Each generation replaces one of 50 tasks.
    fn set(generation: u8) -> Assignments {
        let task = |n| Task {
            id: TaskId::from_random([n; 17]),
            ..crate::task::tests::task()
        };
        let mut tasks: Vec<_> = (generation..generation + 50)
            .map(task)
            .map(Arc::new)
            .collect();
        tasks.sort_by_key(|task| task.id);
        Assignments {
            generation: Generation(generation.into()),
            tasks,
            ..Assignments::default()
        }
    }

    fn file() -> (tempfile::TempDir, SetFile) {
        let directory = tempfile::tempdir().unwrap();
        let file = SetFile::new(directory.path().join("assignments"));
        (directory, file)
    }

    #[test]
    fn a_change_is_appended_and_a_damaged_end_leaves_an_earlier_set() {
        let (_directory, mut file) = file();
        let ends = [0, 1, 2].map(|generation| {
            file.store(set(generation)).unwrap();
            fs::read(&file.path).unwrap().len()
        });
        let bytes = fs::read(&file.path).unwrap();
        assert!(bytes.starts_with(&codec::encode(&set(0)).unwrap()));
        assert!(ends[2] - ends[0] < ends[0] / 5);
        assert_eq!(file.load(), Some(set(2)));

        for end in (ends[0]..ends[2]).step_by(7) {
            let expected = set((end >= ends[1]).into());
            assert_eq!(decode(&bytes[..end]).unwrap(), expected);

            let mut damaged = bytes.clone();
            damaged[end] ^= 1;
            assert_eq!(decode(&damaged).unwrap(), expected);
        }
    }

    #[test]
    fn the_file_stays_small_and_ends_in_the_format_of_the_previous_release() {
        let (_directory, mut file) = file();
        for generation in 0..100 {
            file.store(set(generation)).unwrap();
            let whole = codec::encode(&set(generation)).unwrap();
            assert!(fs::read(&file.path).unwrap().len() <= 2 * whole.len());
        }
        assert_eq!(file.load(), Some(set(99)));

        file.compact().unwrap();
        let bytes = fs::read(&file.path).unwrap();
        assert_eq!(codec::decode::<Assignments>(&bytes).unwrap(), set(99));
    }

    #[test]
    fn a_file_that_another_program_changed_is_written_again() {
        let (_directory, mut file) = file();
        file.store(set(0)).unwrap();
        fs::write(&file.path, b"").unwrap();

        file.store(set(1)).unwrap();
        assert_eq!(file.load(), Some(set(1)));
    }
}
