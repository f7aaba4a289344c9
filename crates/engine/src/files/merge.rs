//! Adds the files of another node's copy to a volume, which containers may be using.
//!
//! The archive is unpacked and flushed in a staging directory. Each missing entry is then
//! moved in by a rename that replaces nothing, so a container sees it whole and loses no write.

use std::{
    fs::File,
    io::{self, Read},
    os::fd::OwnedFd,
    path::Path,
};

use rustix::{
    fs::{self, FileType, OFlags, RenameFlags},
    io::Errno,
};
use shoal_image::{Digest, Hasher, HashingWriter};
use tokio::io::AsyncRead;

use super::{
    access::Watchdog,
    root::{Root, join, kind, names, open, reopen},
    stream::Blocking,
    volume::{pack_volume, unpack_volume},
};
use crate::{engine::Engine, error::EngineError, spawn::blocking, volumes::Volume};

/// The maximum number of conflicts that a report lists.
const CONFLICT_LIMIT: usize = 1000;

/// Files that mark the directory of a database: PostgreSQL, MySQL, MongoDB, Redis and LevelDB.
const DATABASE_MARKERS: [&str; 5] = [
    "PG_VERSION",
    "ibdata1",
    "WiredTiger",
    "appendonlydir",
    "CURRENT",
];
/// The endings of databases that are a single file.
const DATABASE_ENDINGS: [&str; 5] = [".db", ".sqlite", ".sqlite3", ".aof", ".rdb"];
/// SQLite applies these files to the database whose name they extend.
const JOURNAL_ENDINGS: [&str; 3] = ["-wal", "-shm", "-journal"];

/// The result of merging one copy.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct MergeReport {
    /// The number of added entries. A directory counts once with its contents.
    pub added: u64,
    /// The number of paths whose content or type differs. The volume keeps its own version.
    pub conflict_count: u64,
    /// The first of those paths.
    pub conflicts: Vec<String>,
    /// The digest of the archive.
    pub digest: String,
    /// A conflict that is a database.
    pub database: Option<String>,
}

impl MergeReport {
    fn add_conflict(&mut self, path: &[u8], is_database: bool) {
        let path = if path.is_empty() {
            ".".to_owned()
        } else {
            String::from_utf8_lossy(path).into_owned()
        };
        if is_database || DATABASE_ENDINGS.iter().any(|ending| path.ends_with(ending)) {
            self.database = Some(path.clone());
        }

        self.conflict_count += 1;
        if self.conflicts.len() < CONFLICT_LIMIT {
            self.conflicts.push(path);
        }
    }
}

impl Engine {
    /// Adds the files of `archive` that the volume lacks. With `is_dry_run`, only compares them.
    pub async fn merge_volume(
        &self,
        name: &str,
        is_dry_run: bool,
        archive: impl AsyncRead + Unpin + Send + 'static,
    ) -> Result<MergeReport, EngineError> {
        let (volume, volumes) = (self.mergeable(name).await?, self.volumes().clone());
        let mut archive = HashingReader(
            Blocking::new(archive, Watchdog::default()),
            Hasher::default(),
        );

        blocking(move || {
            let work = |staging: &Path| {
                let pin = volumes.pin(&volume).map_err(EngineError::failed)?;
                unpack_volume(staging, &mut archive)?;

                pin.check_for_writing().map_err(EngineError::failed)?;
                if !is_dry_run {
                    volumes
                        .mark_changed(&volume.name)
                        .map_err(EngineError::failed)?;
                }
                let report = merge_trees(staging, &volume.files(), is_dry_run);
                pin.check_for_writing().map_err(EngineError::failed)?;
                report.map_err(EngineError::failed)
            };
            let merged = if volume.is_image && !is_dry_run {
                volumes.with_staging_inside(&volume, work)
            } else {
                volumes.with_staging(work)
            };

            let report = merged.map_err(EngineError::failed)??;
            Ok(MergeReport {
                digest: archive.1.finish().to_string(),
                ..report
            })
        })
        .await
    }

    /// Renames a copy whose archive with `digest` was merged elsewhere, and returns its new name.
    /// Fails if the copy has changed since, or is in use.
    pub async fn set_volume_aside(&self, name: &str, digest: &str) -> Result<String, EngineError> {
        let (volume, engine, digest) =
            (self.mergeable(name).await?, self.clone(), digest.to_owned());

        let kept = blocking(move || {
            let is_idle = || !engine.runs_with_volume(&volume.name);
            let has_digest = || {
                digest_of(|out| pack_volume(&volume.files(), &[], out))
                    .is_ok_and(|found| found.to_string() == digest)
            };
            engine
                .volumes()
                .set_aside(&volume.name, || is_idle() && has_digest() && is_idle())
        });
        kept.await.map_err(EngineError::failed)?.ok_or_else(|| {
            EngineError::Conflict(format!(
                "this copy of volume {name} has changed during the merge, or is in use"
            ))
        })
    }

    async fn mergeable(&self, name: &str) -> Result<Volume, EngineError> {
        let volume = self.inspect_volume(name).await?;
        if volume.has_options() {
            return Err(EngineError::Invalid(format!(
                "cannot merge volume {name}: it has driver options"
            )));
        }
        Ok(volume)
    }
}

struct HashingReader<R>(R, Hasher);

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.update(&buffer[..length]);
        Ok(length)
    }
}

fn digest_of(write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>) -> io::Result<Digest> {
    let mut out = HashingWriter::new(io::sink());
    write(&mut out)?;
    Ok(out.finish().1)
}

/// Moves the entries that `target` lacks out of `source`. Follows no symbolic links.
fn merge_trees(source: &Path, target: &Path, is_dry_run: bool) -> io::Result<MergeReport> {
    let file_system = File::open(source)?;
    fs::syncfs(&file_system)?;

    let (source, target) = (Root::new(open(source)?), Root::new(open(target)?));
    let mut report = MergeReport::default();
    let mut pending = vec![Vec::new()];
    let is_in_both = |path: &[u8]| source.find(path).is_ok() && target.find(path).is_ok();

    while let Some(directory) = pending.pop() {
        // The files of one database would damage another.
        if DATABASE_MARKERS
            .iter()
            .any(|marker| is_in_both(&join(&directory, marker.as_bytes())))
        {
            report.add_conflict(&directory, true);
            continue;
        }

        let (from, to) = (source.find(&directory)?, target.find(&directory)?);
        for name in names(&from)? {
            let path = join(&directory, &name);
            let journaled = JOURNAL_ENDINGS
                .iter()
                .find_map(|ending| name.strip_suffix(ending.as_bytes()));
            if journaled.is_some_and(|base| !base.is_empty() && is_in_both(&join(&directory, base)))
            {
                report.add_conflict(&path, true);
                continue;
            }

            let existing = match target.find(&path) {
                Err(Errno::NOENT) if is_dry_run => None,
                Err(Errno::NOENT) => match fs::renameat_with(
                    &from,
                    &name[..],
                    &to,
                    &name[..],
                    RenameFlags::NOREPLACE,
                ) {
                    // A container has just created it.
                    Err(Errno::EXIST) => Some(target.find(&path)?),
                    moved => moved.map(|()| None)?,
                },
                found => Some(found?),
            };
            let Some(existing) = existing else {
                report.added += 1;
                continue;
            };

            if !is_equal(&source.find(&path)?, &existing)? {
                report.add_conflict(&path, false);
            } else if kind(&fs::fstat(&existing)?) == FileType::Directory {
                pending.push(path);
            }
        }
    }

    fs::syncfs(&file_system)?;
    report.conflicts.sort();
    Ok(report)
}

/// Compares types and contents, but not metadata or the entries of directories.
fn is_equal(a: &OwnedFd, b: &OwnedFd) -> io::Result<bool> {
    let content = |found| {
        let mut file = File::from(reopen(found, OFlags::RDONLY)?);
        digest_of(|out| io::copy(&mut file, out).map(drop))
    };
    let link = |found| fs::readlinkat(found, "", Vec::new());

    let (stat_a, stat_b) = (fs::fstat(a)?, fs::fstat(b)?);
    Ok(match kind(&stat_a) {
        other if other != kind(&stat_b) => false,
        FileType::RegularFile => stat_a.st_size == stat_b.st_size && content(a)? == content(b)?,
        FileType::Symlink => link(a)? == link(b)?,
        _ => stat_a.st_rdev == stat_b.st_rdev,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::merge_trees;

    #[test]
    fn a_merge_adds_missing_files_and_replaces_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let at = |path: &str| directory.path().join(path);
        for (path, text) in [
            ("source/both/new", "a"),
            ("source/both/same", "a"),
            ("source/both/differs", "a"),
            ("source/new/file", "a"),
            ("source/link/file", "a"),
            ("source/kind", "a"),
            ("target/both/same", "a"),
            ("target/both/differs", "b"),
            ("target/kind/file", "b"),
            ("outside/other", "b"),
        ] {
            fs::create_dir_all(at(path).parent().unwrap()).unwrap();
            fs::write(at(path), text).unwrap();
        }
        std::os::unix::fs::symlink(at("outside"), at("target/link")).unwrap();

        let preview = merge_trees(&at("source"), &at("target"), true).unwrap();
        assert!(!at("target/new").exists());
        let report = merge_trees(&at("source"), &at("target"), false).unwrap();

        assert_eq!(preview, report);
        assert_eq!(report.added, 2);
        assert_eq!(report.conflicts, ["both/differs", "kind", "link"]);
        assert!(at("target/both/new").exists() && at("target/new/file").exists());
        assert_eq!(fs::read(at("target/both/differs")).unwrap(), b"b");
        assert!(!at("outside/file").exists());
    }

    #[test]
    fn no_file_is_added_to_a_database() {
        for (shared, foreign, conflict) in [
            ("PG_VERSION", "16384", "."),
            ("app.db", "app.db-wal", "app.db-wal"),
        ] {
            let (source, target) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            for (directory, name) in [(&source, shared), (&source, foreign), (&target, shared)] {
                fs::write(directory.path().join(name), "").unwrap();
            }

            let report = merge_trees(source.path(), target.path(), false).unwrap();
            assert_eq!(report.database.as_deref(), Some(conflict));
            assert!(!target.path().join(foreign).exists());
        }
    }
}
