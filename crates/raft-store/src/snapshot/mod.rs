//! Snapshot storage. A snapshot holds the state after one log entry, so that earlier entries can be deleted.
//!
//! A snapshot gets its final name only when it is completely on disk, and older ones are kept until then. A crash at any
//! point therefore leaves a snapshot from which the log continues. Two snapshots are kept, or more if the cluster's
//! settings request it.

mod file;
#[cfg(test)]
mod tests;

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use openraft::type_config::alias::SnapshotOf;
use parking_lot::Mutex;
use shoal_state::State;
use tokio::sync::Notify;
use tokio_util::task::TaskTracker;

use crate::{
    disk::{DiskError, create_dir, sync_dir},
    key::DataKey,
    raft::TypeConfig,
    seal::FileKey,
    stored::{Point, SnapshotHead},
};

const SUFFIX: &str = ".snapshot";
/// The minimum number of snapshots to keep.
const KEPT: usize = 2;
const COPY_BYTES: usize = 1 << 18;

pub(crate) type Snapshot = SnapshotOf<TypeConfig, SnapshotFile>;

/// The snapshots of one member.
#[derive(Clone)]
pub(crate) struct Snapshots(Arc<Inner>);

struct Inner {
    dir: PathBuf,
    data_key: DataKey,
    /// The newest snapshot. The lock is also held while files are renamed or removed.
    current: Mutex<Option<(SnapshotHead, SnapshotFile)>>,
    temporary: AtomicU64,
    /// Whether a caller has requested a snapshot of the current state.
    wanted: AtomicBool,
    /// Notified when the cluster's snapshot interval has passed.
    due: Notify,
    /// The disk operations in progress.
    work: TaskTracker,
}

/// The range of the log that follows the snapshots.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct InLog {
    /// The last entry that was purged from the log.
    pub(crate) purged: Option<Point>,
    /// The last entry, or the last one purged when there is none.
    pub(crate) last: Option<Point>,
}

/// An open snapshot, which stays readable after its file is deleted.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotFile {
    file: Arc<File>,
    /// The size of the records, without the header.
    bytes: u64,
    key: FileKey,
    /// Set if the snapshot was received but is not installed yet.
    received: Option<Arc<Received>>,
}

#[derive(Debug)]
struct Received {
    temporary: Temporary,
    head: SnapshotHead,
    state: State,
}

/// A temporary file, which is deleted on drop unless it was renamed.
#[derive(Debug)]
struct Temporary(PathBuf);

impl Drop for Temporary {
    fn drop(&mut self) {
        // The file has usually been renamed already.
        let _ = fs::remove_file(&self.0);
    }
}

impl SnapshotFile {
    fn new(file: File, key: FileKey, received: Option<Arc<Received>>) -> io::Result<Self> {
        let bytes = file.metadata()?.len();
        Ok(Self {
            file: Arc::new(file),
            bytes: bytes.saturating_sub(file::FILE_HEADER_BYTES as u64),
            key,
            received,
        })
    }

    /// Returns the head record of a received snapshot.
    pub(crate) fn received_head(&self) -> Option<&SnapshotHead> {
        self.received.as_ref().map(|received| &received.head)
    }

    pub(crate) fn len(&self) -> u64 {
        self.bytes
    }

    /// Reads encrypted records at `offset`. Returns zero at the end of the file.
    pub(crate) fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file
            .read_at(buffer, file::FILE_HEADER_BYTES as u64 + offset)
    }

    /// Returns the key that encrypts the records.
    pub(crate) fn key(&self) -> &FileKey {
        &self.key
    }
}

impl Snapshots {
    /// Opens or creates the directory, and reads the newest intact snapshot. A damaged snapshot is an error if the log no
    /// longer has its entries; nothing is changed in that case. Blocks on the disk.
    pub(crate) fn open(
        dir: &Path,
        data_key: &DataKey,
        log: InLog,
    ) -> Result<(Self, Option<(SnapshotHead, State)>), DiskError> {
        Self::check_key(dir, data_key)?;
        let mut first_error = None;
        let mut found = None;
        for path in Self::list(dir)? {
            let read = file::key_of(&path, data_key)
                .and_then(|key| file::read(&path, &key).map(|(head, state)| (head, state, key)));
            match read {
                Ok((head, state, key)) => {
                    let file = File::open(&path)
                        .and_then(|file| SnapshotFile::new(file, key, None))
                        .map_err(DiskError::io("open", &path))?;
                    found = Some((head, state, file));
                    break;
                }
                // The snapshot is ahead of the log, so the log cannot replace it.
                Err(error) if last_of(&path) > log.last.map(|last| last.index) => {
                    return Err(error);
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        let last = found.as_ref().and_then(|(head, ..)| head.last);
        if let Some(purged) = log.purged
            && last.is_none_or(|last| last.index < purged.index)
        {
            return Err(first_error.unwrap_or_else(|| DiskError::MissingSnapshot {
                dir: dir.to_owned(),
                index: purged.index,
            }));
        }
        create_dir(dir)?;
        remove_unfinished(dir).map_err(DiskError::io("remove temporary files from", dir))?;
        if let Some(error) = first_error {
            tracing::warn!(
                error = %error,
                cause = std::error::Error::source(&error).map(tracing::field::display),
                "failed to read a raft snapshot; replaying the log instead"
            );
        }
        let current = found
            .as_ref()
            .map(|(head, _, file)| (head.clone(), file.clone()));
        let inner = Inner {
            dir: dir.to_owned(),
            data_key: data_key.clone(),
            current: Mutex::new(current),
            temporary: AtomicU64::new(0),
            wanted: AtomicBool::new(false),
            due: Notify::new(),
            work: TaskTracker::new(),
        };
        let state = found.map(|(head, state, _)| (head, state));
        Ok((Self(Arc::new(inner)), state))
    }

    /// Checks that this key can open every snapshot that has an intact header. Changes nothing. Blocks on the disk.
    pub(crate) fn check_key(dir: &Path, data_key: &DataKey) -> Result<(), DiskError> {
        for path in Self::list(dir)? {
            // Damage is handled later, once it is known which snapshot is needed.
            if let Err(error @ (DiskError::OtherKey { .. } | DiskError::Format { .. })) =
                file::key_of(&path, data_key)
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Returns whether any snapshot exists, which implies that there was a log. Blocks on the disk.
    pub(crate) fn exist(dir: &Path) -> Result<bool, DiskError> {
        Ok(!Self::list(dir)?.is_empty())
    }

    /// The snapshots in the directory, newest first; none when there is no directory.
    fn list(dir: &Path) -> Result<Vec<PathBuf>, DiskError> {
        match list(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            paths => paths.map_err(DiskError::io("read", dir)),
        }
    }

    /// Runs disk IO on the blocking thread pool.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let done = self.0.work.spawn_blocking(work).await;
        done.map_err(io::Error::other)?
    }

    /// Waits until no operation is using the directory.
    pub(crate) async fn finish(&self) {
        self.0.work.close();
        self.0.work.wait().await;
    }

    /// Forces the next snapshot to be written, even if it saves little space.
    pub(crate) fn want(&self) {
        self.0.wanted.store(true, Ordering::Relaxed);
    }

    /// Returns whether the upcoming snapshot was explicitly requested.
    pub(crate) fn is_wanted(&self) -> bool {
        self.0.wanted.swap(false, Ordering::Relaxed)
    }

    /// Signals that the cluster's settings call for a snapshot.
    pub(crate) fn announce(&self) {
        self.0.due.notify_one();
    }

    /// Waits until the cluster's settings call for a snapshot.
    pub(crate) async fn announced(&self) {
        self.0.due.notified().await;
    }

    pub(crate) fn current(&self) -> Option<(SnapshotHead, SnapshotFile)> {
        self.0.current.lock().clone()
    }

    /// Writes a snapshot of `state`. Blocks on the disk.
    pub(crate) fn write(
        &self,
        head: &SnapshotHead,
        state: &State,
    ) -> io::Result<(SnapshotHead, SnapshotFile)> {
        let temporary = self.temporary();
        let key = FileKey::generate();
        let mut file = self.begin(&temporary, &key)?;
        file::write(&mut file, &key, head, state)?;
        let file = SnapshotFile::new(file, key, None)?;
        self.adopt(&temporary, head, &file, kept(state))?;
        // Return a newer snapshot if one was installed meanwhile.
        Ok(self.current().unwrap_or_else(|| (head.clone(), file)))
    }

    /// Starts receiving a snapshot from another member.
    pub(crate) fn receive(&self, key: FileKey) -> io::Result<Incoming> {
        let temporary = self.temporary();
        let file = self.begin(&temporary, &key)?;
        Ok(Incoming {
            temporary,
            file,
            key,
        })
    }

    /// Creates the file and writes its header.
    fn begin(&self, temporary: &Temporary, key: &FileKey) -> io::Result<File> {
        let mut file = file::create(&temporary.0)?;
        file.write_all(&file::header(key, &self.0.data_key))?;
        Ok(file)
    }

    /// Installs a received snapshot as the newest one, and returns its state. Blocks on the disk.
    pub(crate) fn install(&self, data: &SnapshotFile) -> io::Result<(SnapshotHead, State)> {
        let copy;
        let received = if let Some(received) = &data.received {
            received
        } else {
            copy = self.copy(data)?;
            &copy
        };
        let file = File::open(&received.temporary.0)?;
        let file = SnapshotFile::new(file, data.key.clone(), None)?;
        let kept = kept(&received.state);
        self.adopt(&received.temporary, &received.head, &file, kept)?;
        Ok((received.head.clone(), received.state.clone()))
    }

    fn copy(&self, data: &SnapshotFile) -> io::Result<Arc<Received>> {
        let mut incoming = self.receive(data.key.clone())?;
        let mut buffer = vec![0; COPY_BYTES];
        let mut offset = 0;
        loop {
            match data.read_at(&mut buffer, offset)? {
                0 => break,
                read => {
                    incoming.write(&buffer[..read])?;
                    offset += read as u64;
                }
            }
        }
        let file = incoming.finish()?;
        Ok(file.received.expect("a snapshot that was received says so"))
    }

    /// Renames a finished file to its final name, and deletes all but the newest `kept` snapshots.
    fn adopt(
        &self,
        temporary: &Temporary,
        head: &SnapshotHead,
        file: &SnapshotFile,
        kept: usize,
    ) -> io::Result<()> {
        let mut current = self.0.current.lock();
        if current
            .as_ref()
            .is_some_and(|(newest, _)| newest.last > head.last)
        {
            return Ok(());
        }
        let name = name_of(head.last);
        fs::rename(&temporary.0, self.0.dir.join(name))?;
        sync_dir(&self.0.dir)?;
        *current = Some((head.clone(), file.clone()));
        for old in list(&self.0.dir)?.iter().skip(kept) {
            if let Err(error) = fs::remove_file(old) {
                tracing::warn!(path = %old.display(), %error, "failed to remove an old raft snapshot");
            }
        }
        Ok(())
    }

    fn temporary(&self) -> Temporary {
        let number = self.0.temporary.fetch_add(1, Ordering::Relaxed);
        Temporary(self.0.dir.join(format!("{number}.tmp")))
    }
}

/// A snapshot that is being received.
pub(crate) struct Incoming {
    temporary: Temporary,
    file: File,
    key: FileKey,
}

impl Incoming {
    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    /// Flushes and verifies the whole snapshot. Blocks on the disk.
    pub(crate) fn finish(self) -> io::Result<SnapshotFile> {
        self.file.sync_all()?;
        let (head, state) = file::read(&self.temporary.0, &self.key)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        let received = Received {
            temporary: self.temporary,
            head,
            state,
        };
        SnapshotFile::new(self.file, self.key, Some(Arc::new(received)))
    }
}

/// Returns the number of snapshots to keep, according to the settings in `state`.
fn kept(state: &State) -> usize {
    let older = state.cluster().map_or(0, |cluster| cluster.snapshots.older);
    usize::try_from(older).map_or(usize::MAX, |older| older.saturating_add(1).max(KEPT))
}

/// Removes temporary files left by a crash. Call this only while the directory is unused.
fn remove_unfinished(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "tmp") {
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

/// Returns the file name of a snapshot that ends at this entry. Names sort in log order.
fn name_of(last: Option<Point>) -> String {
    let (index, term) = last.map_or((0, 0), |last| (last.index, last.term));
    format!("{index:016x}-{term:016x}{SUFFIX}")
}

/// Index of the last entry in a snapshot, by its name.
fn last_of(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?;
    u64::from_str_radix(name.split_once('-')?.0, 16).ok()
}

/// The snapshots in `dir`, newest first.
fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.to_string_lossy().ends_with(SUFFIX) {
            found.push(path);
        }
    }
    found.sort_unstable_by(|a, b| b.cmp(a));
    Ok(found)
}
