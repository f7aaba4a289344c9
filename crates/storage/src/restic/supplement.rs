//! Keeps what restic would lose, in a file that a backup has beside the volume.
//!
//! restic skips sockets, links only regular files, and stores times as 64 bits of nanoseconds.
//! Release 0.14 also fills holes, and skips the attributes of symbolic links. Most volumes have none
//! of these, and their backups have no such file.

use std::{
    collections::HashMap,
    ffi::OsStr,
    fs::{self, File, Metadata, Permissions},
    io,
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::{
            ffi::OsStrExt as _,
            fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, lchown},
        },
    },
    path::{Component, Path, PathBuf},
};

use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, Timespec, Timestamps, UTIME_OMIT, mknodat, openat,
    utimensat,
};
use serde::{Deserialize, Serialize};
use shoal_fs::attributes;

/// The file's name, and its directory in a backup.
pub(super) const FILE: &str = "attributes.json";
pub(super) const DIRECTORY: &str = "/shoal";

/// A file that restic does not restore exactly. Paths are relative to the volume.
#[derive(Serialize, Deserialize)]
struct Entry {
    #[serde(with = "hex")]
    path: Vec<u8>,
    #[serde(flatten)]
    repair: Repair,
    modified: (i64, i64),
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
enum Repair {
    Socket {
        mode: u32,
        owner: (u32, u32),
        extended: Vec<(Vec<u8>, Vec<u8>)>,
    },
    /// Another name of a file that is not a regular one.
    Link {
        #[serde(with = "hex")]
        first: Vec<u8>,
    },
    /// The attributes of a symbolic link.
    Attributes {
        extended: Vec<(Vec<u8>, Vec<u8>)>,
    },
    Holes,
    Time,
}

#[derive(Default)]
pub(super) struct Supplement {
    entries: Vec<Entry>,
    first_names: HashMap<(u64, u64), Vec<u8>>,
}

impl Supplement {
    /// Records the file at `path` below `volume`, if it needs a repair.
    pub(super) fn add(&mut self, volume: &Path, path: &Path, found: &Metadata) -> io::Result<()> {
        let relative = path.strip_prefix(volume).map_err(io::Error::other)?;
        let (relative, kind) = (relative.as_os_str().as_bytes(), found.file_type());

        let mut first = relative;
        if !kind.is_dir() && !kind.is_file() && found.nlink() > 1 {
            let known = self.first_names.entry((found.dev(), found.ino()));
            first = known.or_insert_with(|| relative.to_vec());
        }
        let extended = if kind.is_socket() || kind.is_symlink() {
            attributes::read(path)?
        } else {
            Vec::new()
        };

        let repair = if first != relative {
            let first = first.to_vec();
            Repair::Link { first }
        } else if kind.is_socket() {
            Repair::Socket {
                mode: found.mode() & 0o7777,
                owner: (found.uid(), found.gid()),
                extended,
            }
        } else if !extended.is_empty() {
            Repair::Attributes { extended }
        } else if attributes::has_holes(found) {
            Repair::Holes
        } else if found.mtime().abs() >= i64::MAX / 1_000_000_000 {
            Repair::Time
        } else {
            return Ok(());
        };
        self.entries.push(Entry {
            path: relative.to_vec(),
            repair,
            modified: (found.mtime(), found.mtime_nsec()),
        });
        Ok(())
    }

    /// Returns the file's content, unless nothing needs a repair.
    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        let encode = || serde_json::to_vec(&self.entries).expect("entries are plain data");
        (!self.entries.is_empty()).then(encode)
    }
}

/// Repairs a restored volume. No other process may use it.
pub(super) fn apply(supplement: &[u8], volume: &Path) -> io::Result<()> {
    for entry in serde_json::from_slice::<Vec<Entry>>(supplement)? {
        entry.apply(volume).map_err(|error| {
            let message = format!("{}: {error}", entry.path.escape_ascii());
            io::Error::new(error.kind(), message)
        })?;
    }
    Ok(())
}

impl Entry {
    fn apply(&self, volume: &Path) -> io::Result<()> {
        let place = Place::open(volume, &self.path)?;
        let (path, parent) = (&place.path, fs::metadata(&place.parent)?);

        match &self.repair {
            Repair::Socket {
                mode,
                owner,
                extended,
            } => {
                mknodat(CWD, path, FileType::Socket, Mode::empty(), 0)?;
                lchown(path, Some(owner.0), Some(owner.1))?;
                attributes::write(path, extended)?;
                fs::set_permissions(path, Permissions::from_mode(*mode))?;
            }
            Repair::Link { first } => {
                // The other name of a socket does not exist yet.
                if path.symlink_metadata().is_ok() {
                    fs::remove_file(path)?;
                }
                fs::hard_link(&Place::open(volume, first)?.path, path)?;
            }
            Repair::Attributes { extended } => attributes::write(path, extended)?,
            Repair::Holes => {
                let found = path.symlink_metadata()?;
                if found.is_file() && !attributes::has_holes(&found) {
                    // A write removes the file's capabilities.
                    let extended = attributes::read(path)?;
                    attributes::punch_holes(&File::options().read(true).write(true).open(path)?)?;
                    attributes::write(path, &extended)?;
                }
            }
            Repair::Time => {}
        }

        set_modified(&place.parent, (parent.mtime(), parent.mtime_nsec()))?;
        set_modified(path, self.modified)
    }
}

/// A name in an open directory. Any node that has had the volume could have written the backup, so
/// no path may lead outside of the volume.
struct Place {
    _directory: OwnedFd,
    parent: PathBuf,
    path: PathBuf,
}

impl Place {
    fn open(volume: &Path, relative: &[u8]) -> io::Result<Self> {
        let relative = Path::new(OsStr::from_bytes(relative));
        let is_name = |part| matches!(part, Component::Normal(_));
        if !relative.components().all(is_name) {
            return Err(io::ErrorKind::InvalidFilename.into());
        }

        let mut directory = OwnedFd::from(File::open(volume)?);
        for name in relative.parent().into_iter().flatten() {
            let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            directory = openat(&directory, name, flags, Mode::empty())?;
        }

        let parent = PathBuf::from(format!("/proc/self/fd/{}/.", directory.as_raw_fd()));
        Ok(Self {
            path: parent.join(relative.file_name().unwrap_or_default()),
            parent,
            _directory: directory,
        })
    }
}

/// A symbolic link is not followed.
pub(super) fn set_modified(path: &Path, (tv_sec, tv_nsec): (i64, i64)) -> io::Result<()> {
    let times = Timestamps {
        last_access: Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_OMIT,
        },
        last_modification: Timespec { tv_sec, tv_nsec },
    };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_entry_changes_a_file_outside_of_the_volume() {
        let top = tempfile::tempdir().unwrap();
        let (volume, other) = (top.path().join("volume"), top.path().join("other"));
        fs::create_dir(&volume).unwrap();
        fs::write(&other, "").unwrap();
        std::os::unix::fs::symlink("..", volume.join("up")).unwrap();

        for outside in ["../other", "up/other", other.to_str().unwrap()] {
            let first = outside.into();
            for (path, repair) in [(outside, Repair::Time), ("copy", Repair::Link { first })] {
                let entry = Entry {
                    path: path.into(),
                    repair,
                    modified: (1, 0),
                };
                assert!(entry.apply(&volume).is_err(), "{outside}");
            }
        }
        let found = other.metadata().unwrap();
        assert!(found.mtime() > 1 && found.nlink() == 1);
    }
}
