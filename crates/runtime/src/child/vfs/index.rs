//! The state of each file in a new copy.
//!
//! A file's stamp is its inode number and its change time, which programs cannot set. So a change is found even if it keeps the
//! file's size and modification time. The index has the path and the stamp of each file, each followed by a NUL byte.

use std::collections::{BTreeMap, HashMap};
use std::ffi::{CString, OsStr};
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::{FileType, Stat};

use super::files::Entry;
use crate::child::populate::names;

/// How many milliseconds the coarsest file system clock takes to advance.
const LONGEST_TICK: u32 = 2000;

/// The stamps of each directory's entries.
pub(super) type Index = HashMap<PathBuf, BTreeMap<CString, Vec<u8>>>;

pub(super) fn stamp(stat: &Stat) -> Vec<u8> {
    format!("{} {}.{}", stat.st_ino, stat.st_ctime, stat.st_ctime_nsec).into_bytes()
}

/// Writes the index of the tree `root`. Returns when any later change is certain to have another stamp.
pub(super) fn write(root: &OwnedFd, path: &Path) -> io::Result<()> {
    let file = File::create_new(path)?;
    let mut out = BufWriter::new(&file);
    record(root, Path::new(""), &mut out)?;
    out.flush()?;
    let touch = || -> io::Result<Vec<u8>> {
        file.set_modified(SystemTime::now())?;
        Ok(stamp(&rustix::fs::fstat(&file)?))
    };
    let written = touch()?;
    for _ in 0..LONGEST_TICK {
        if touch()? != written {
            break;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

fn record(directory: &OwnedFd, path: &Path, out: &mut dyn Write) -> io::Result<()> {
    for name in names(directory.as_fd())? {
        let entry = Entry::open(directory, path, &name)?;
        for field in [
            entry.path.as_os_str().as_bytes(),
            stamp(&entry.stat).as_slice(),
        ] {
            out.write_all(field)?;
            out.write_all(&[0])?;
        }
        if entry.kind() == FileType::Directory {
            record(&entry.reopen()?.into(), &entry.path, out)?;
        }
    }
    Ok(())
}

pub(super) fn read(path: &Path) -> io::Result<Index> {
    let (text, mut index) = (fs::read(path)?, Index::new());
    let mut fields = text.split(|byte| *byte == 0);
    while let (Some(path), Some(stamp)) = (fields.next(), fields.next()) {
        let path = Path::new(OsStr::from_bytes(path));
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let entries = index.entry(parent.to_owned()).or_default();
        entries.insert(CString::new(name.as_bytes())?, stamp.to_vec());
    }
    Ok(index)
}
