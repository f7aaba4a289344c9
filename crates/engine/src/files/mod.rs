//! Access to the files of any container, running or not, for `docker cp`, `diff`, `export` and `commit`.

pub(crate) mod access;
mod bundle;
mod changes;
mod long_paths;
mod merge;
mod open;
mod owner;
mod pack;
mod project;
mod remap;
pub(crate) mod root;
pub(crate) mod shipped;
mod stat;
mod stream;
mod tree;
mod unpack;
mod volume;

use std::{io::Write, path::PathBuf, sync::Arc};

use rustix::{
    fs::{self, FileType},
    io::Errno,
};
use serde_json::{Map, Value};
use shoal_image::{Commit, CommitError};
use shoal_runtime::{IdMap, OperationError, Phase, Rootfs};
use shoal_types::{ContainerId, text::error_chain};
use tokio::{
    io::AsyncRead,
    sync::{OwnedMutexGuard, oneshot},
};

use self::{
    access::{Claim, Priority, Watchdog},
    pack::{Form, pack_pinned},
    root::{Root, kind, open},
    stat::stat,
    stream::{Blocking, packed},
    unpack::{Rules, unpack},
};
use crate::{
    engine::{Engine, Inner},
    error::EngineError,
    events::EventKind,
    snapshot::Snapshot,
    spawn::{blocking, to_completion},
    standalone::entry::Entry,
    volumes::pin::Pin,
};

pub(crate) use self::tree::{pack_layer, remove_empty};
pub use self::{
    bundle::{Bundle, ContentId, NewFile},
    changes::{Change, ChangeKind},
    merge::MergeReport,
    project::ProjectMount,
    shipped::REPLICA_FILES,
    stat::{FileStatus, PathStat},
    stream::Archive,
    tree::{FileContent, Tree, unpack_archive},
    volume::ExportMode,
};

/// Options for copying files into a container.
#[derive(Debug, Clone, Copy, Default)]
pub struct CopyRules {
    /// Makes the container's user the owner of the files.
    pub to_user: bool,
    /// Refuses to replace a directory with a non-directory, or the reverse.
    pub keep_kinds: bool,
}

/// The settings of an image that is committed from a container.
#[derive(Debug, Clone, Default)]
pub struct NewImage {
    /// The image configuration, with Docker's field names.
    pub config: Map<String, Value>,
    /// Dockerfile instructions to apply to the configuration.
    pub changes: Vec<String>,
    pub reference: Option<String>,
    pub author: String,
    pub comment: String,
    /// The container's command.
    pub command: String,
    /// Pauses the container during the commit.
    pub pause: bool,
}

/// The files of one container.
#[derive(Clone)]
pub struct Files {
    engine: Engine,
    container: Snapshot,
    /// The name or id that the user gave, for error messages.
    reference: String,
}

/// An open file tree. If it was mounted only for this operation, the lock delays the container's next start or removal.
struct Opened {
    root: Root,
    pins: Vec<Pin>,
    _lock: Option<OwnedMutexGuard<()>>,
    _volumes: Vec<crate::volumes::mounted::Hold>,
}

impl Opened {
    /// Takes `self`: a closure that only named `root` would drop the lock at once.
    fn pack(self, path: &[u8], name: Option<&[u8]>, out: &mut dyn Write) -> std::io::Result<()> {
        pack_pinned(&self.root, path, name, Form::Tree, &self.pins, out)
    }
}

impl Engine {
    /// Returns a handle to a container's files. Errors name the container by `reference`.
    pub fn files(&self, container: &Snapshot, reference: &str) -> Files {
        Files {
            engine: self.clone(),
            container: container.clone(),
            reference: reference.to_owned(),
        }
    }
}

impl Files {
    pub async fn stat(&self, path: &str) -> Result<PathStat, EngineError> {
        let opened = self.open().await?;
        let requested = path.to_owned();
        let (found, _) = blocking(move || (stat(&opened.root, &requested), opened)).await;
        Ok(found.map_err(|errno| self.path_error(path, errno))?.0)
    }

    /// Returns a path as a tar archive whose top-level entry has the path's base name.
    pub async fn copy_out(&self, path: &str) -> Result<(PathStat, Archive), EngineError> {
        let opened = self.open().await?;
        let requested = path.to_owned();
        let (found, opened) = blocking(move || (stat(&opened.root, &requested), opened)).await;
        let (found, real) = found.map_err(|errno| self.path_error(path, errno))?;
        // The base name of the root is "/", which becomes an empty name.
        let name = found.name.trim_start_matches('/').to_owned();
        let archive = packed(self.watchdog(), move |out| {
            opened.pack(&real, Some(name.as_bytes()), out)
        });
        let path = path.to_owned();
        self.emit(EventKind::Copied { out: true, path });
        Ok((found, archive))
    }

    /// Unpacks an archive into a directory of the container.
    pub async fn copy_in(
        &self,
        path: &str,
        rules: CopyRules,
        archive: impl AsyncRead + Unpin + Send + 'static,
    ) -> Result<(), EngineError> {
        let opened = self.open().await?;
        let (requested, files) = (path.to_owned(), self.clone());
        let archive = Blocking::new(archive, self.watchdog());
        // The layers of other containers do not survive a reboot.
        let is_kept = self
            .entry()
            .is_some_and(|entry| !entry.desired().auto_remove);
        let layer = is_kept.then(|| self.engine.runtime().layer(self.container.id().as_str()));
        let unpacked = blocking(move || {
            // Moves the lock into the closure, too.
            let opened = opened;
            let root = &opened.root;
            let into = root.resolve(requested.as_bytes()).and_then(|into| {
                let found = root.find(&into)?;
                Ok((into, kind(&fs::fstat(found)?)))
            });
            let (into, kind) = into.map_err(|errno| files.path_error(&requested, errno))?;
            if kind != FileType::Directory {
                let text = "extraction point is not a directory";
                return Err(EngineError::Invalid(text.to_owned()));
            }
            check_writable(&files.container, root, &into)?;
            let user = files.container.user();
            let owner = if rules.to_user && !user.is_empty() {
                let unknown = || {
                    let text =
                        format!("unable to find user {user}: no matching entries in passwd file");
                    EngineError::Invalid(text)
                };
                Some(owner::owner(root, &user).ok_or_else(unknown)?)
            } else {
                None
            };
            let rules = Rules {
                owner,
                keep_kinds: rules.keep_kinds,
                is_restore: false,
            };
            let as_root = root
                .remap
                .as_ref()
                .map(IdMap::create_files_as_root)
                .transpose()
                .map_err(EngineError::failed)?;
            let unpacked = unpack(root, into, archive, rules);
            drop(as_root);

            // This follows the writes, because the last pass of a move can start during them.
            let mounts = files.container.desired.blueprint.mounts.iter();
            for mount in mounts.filter(|mount| mount.is_writable()) {
                if let Some(name) = mount.volume_name() {
                    let marked = files.engine.volumes().mark_written(name);
                    marked.map_err(EngineError::failed)?;
                }
            }
            unpacked?;
            opened
                .pins
                .iter()
                .try_for_each(Pin::check)
                .map_err(EngineError::failed)?;
            flush(root, layer).map_err(|error| {
                EngineError::Failed(format!("failed to flush the copied files: {error}"))
            })
        });
        unpacked.await?;
        let path = path.to_owned();
        self.emit(EventKind::Copied { out: false, path });
        Ok(())
    }

    /// Returns the container's changes to its image.
    pub async fn changes(&self) -> Result<Vec<Change>, EngineError> {
        let (runtime, id) = (self.engine.runtime().clone(), self.container.id());
        let rootfs = self.rootfs()?;
        let lower = rootfs.lower.iter().map(|name| rootfs.layers_dir.join(name));
        let lower: Vec<PathBuf> = lower.chain([runtime.base_layer()]).collect();
        let listed = blocking(move || -> std::io::Result<Vec<Change>> {
            let layer = runtime.changes(id.as_str(), false)?;
            let upper = match open(layer.path()) {
                // It was never started.
                Err(Errno::NOENT) => return Ok(Vec::new()),
                upper => Root::new(upper?),
            };
            let lower = lower.iter().map(|path| open(path));
            Ok(changes::changes(
                &upper,
                &lower.collect::<Result<Vec<_>, _>>()?,
            )?)
        });
        listed.await.map_err(|error| {
            EngineError::Failed(format!("failed to list the container's changes: {error}"))
        })
    }

    /// Returns the container's files as a tar archive, without volumes and other mounts.
    pub async fn export(&self) -> Result<Archive, EngineError> {
        let (lock, _claim) = self.lock().await;
        let (runtime, id) = (self.engine.runtime(), self.container.id());
        let root = runtime.bare_root(id.as_str(), &self.rootfs()?).await;
        let root = Root::from(root.map_err(EngineError::failed)?);
        let runs = self.runs().await;
        let opened = Opened {
            root,
            pins: Vec::new(),
            _lock: lock.filter(|_| !runs),
            _volumes: Vec::new(),
        };
        self.emit(EventKind::Exported);
        Ok(packed(self.watchdog(), move |out| {
            opened.pack(b"", None, out)
        }))
    }

    /// Creates an image from the container and returns its id. It runs to completion even if the client disconnects, so that the
    /// container does not stay paused.
    pub async fn commit(&self, new: NewImage) -> Result<String, EngineError> {
        let files = self.clone();
        to_completion(async move { files.commit_whole(new).await }).await
    }

    async fn commit_whole(&self, new: NewImage) -> Result<String, EngineError> {
        let (lock, _) = self.lock().await;
        let (runtime, id) = (self.engine.runtime(), self.container.id());
        let state = runtime.state(id.as_str()).await;
        let state = state.map_err(EngineError::failed)?;
        let runs =
            state.is_some_and(|state| matches!(state.phase, Phase::Running(_)) && !state.paused);
        let paused = new.pause && runs;
        if paused {
            let records = &self.engine.inner.records;
            records.hold(&id).map_err(EngineError::failed)?;
            match runtime.pause(id.as_str()).await {
                // The container has just exited.
                Ok(()) | Err(OperationError::NotFound(_) | OperationError::State(_)) => {}
                Err(error) => return Err(EngineError::failed(error)),
            }
        }
        let runtime = runtime.clone();
        let commit = Commit {
            parent: self.container.desired.image_id.clone(),
            config: new.config,
            changes: new.changes,
            reference: new.reference,
            author: new.author,
            comment: new.comment,
            created_by: new.command,
        };
        let images = &self.engine.inner.tools.images;
        let (packing, packed) = oneshot::channel::<()>();
        let committed = images.commit(commit, move |file| {
            // Dropped when this closure returns, which lets the container resume.
            let _until_packed = (lock, packing);
            let layer = runtime.changes(id.as_str(), true)?;
            // A container that was never started has no layer.
            if !layer.path().try_exists()? {
                return Ok(());
            }
            pack_layer(layer.path(), file, None)
        });
        let unpaused = async {
            let _ = packed.await;
            if paused {
                self.engine.inner.resume(id).await?;
            }
            Ok::<(), EngineError>(())
        };
        let (committed, unpaused) = tokio::join!(committed, unpaused);
        unpaused?;
        let image = committed.map_err(|error| match &error {
            CommitError::Lookup(_) => EngineError::Missing(error.to_string()),
            CommitError::Reference(_) | CommitError::DigestReference | CommitError::Change(_) => {
                EngineError::Invalid(error_chain(&error))
            }
            CommitError::Pack(_) | CommitError::Layer(_) | CommitError::Record(_) => {
                EngineError::failed(error)
            }
        })?;
        self.emit(EventKind::Committed);
        Ok(image.id.to_string())
    }

    /// Returns `None` for the container of a task, which is started only once and so needs no lock.
    fn entry(&self) -> Option<Arc<Entry>> {
        let containers = self.engine.inner.containers();
        containers.get(&self.container.id()).cloned()
    }

    async fn lock(&self) -> (Option<OwnedMutexGuard<()>>, Option<Claim>) {
        match self.entry() {
            Some(entry) => Some(entry.files.acquire(Priority::Transfer).await).unzip(),
            None => (
                Some(
                    self.engine
                        .inner
                        .layer_readers
                        .add(self.container.id())
                        .await,
                ),
                None,
            ),
        }
    }

    fn watchdog(&self) -> Watchdog {
        self.entry()
            .map(|entry| entry.files.watchdog())
            .unwrap_or_default()
    }

    async fn runs(&self) -> bool {
        let runtime = self.engine.runtime();
        let state = runtime.state(self.container.id().as_str()).await;
        state.is_ok_and(|state| state.is_some_and(|s| matches!(s.phase, Phase::Running(_))))
    }

    fn rootfs(&self) -> Result<Rootfs, EngineError> {
        let image = self.engine.images().get(&self.container.desired.image_id);
        let image = image.map_err(|error| EngineError::Missing(error.to_string()))?;
        Ok(self.engine.inner.tools.rootfs(&image))
    }

    /// Converts an error to Docker's message.
    fn path_error(&self, path: &str, errno: Errno) -> EngineError {
        let subject = format!("{path} in container {}", self.reference);
        match errno {
            Errno::NOENT => EngineError::Missing(format!("Could not find the file {subject}")),
            Errno::NOTDIR | Errno::LOOP | Errno::NAMETOOLONG => {
                EngineError::Invalid(format!("{subject}: {errno}"))
            }
            errno => EngineError::Failed(format!("{subject}: {errno}")),
        }
    }

    fn emit(&self, kind: EventKind) {
        let subject = self.container.subject();
        self.engine.events().emit_now(subject, kind);
    }
}

impl Inner {
    /// Resumes a container that was paused for a commit or an export.
    pub(crate) async fn resume(&self, id: ContainerId) -> Result<(), EngineError> {
        match self.tools.runtime.unpause(id.as_str()).await {
            // The container has exited, or was never paused.
            Ok(()) | Err(OperationError::NotFound(_) | OperationError::State(_)) => {}
            Err(error) => return Err(EngineError::failed(error)),
        }
        self.records.release(&id);
        // The worker may have observed the pause.
        if let Some(entry) = self.containers().get(&id) {
            entry.wake.notify_one();
        }
        Ok(())
    }

    /// Resumes the containers of commits and exports that the end of a daemon interrupts.
    pub(crate) async fn resume_all(&self, held: Vec<ContainerId>) {
        for id in held {
            if let Err(error) = self.resume(id).await {
                let error = error_chain(&error);
                tracing::warn!(container.id = %id, error, "failed to resume a container that was paused for a commit or an export");
            }
        }
    }
}

/// Flushes what was written to the mounts and to the `layer`, whose overlay may be volatile.
fn flush(root: &Root, layer: Option<PathBuf>) -> std::io::Result<()> {
    root.flush_mounts()?;
    if let Some(layer) = layer {
        fs::syncfs(std::fs::File::open(layer)?)?;
    }
    Ok(())
}

fn check_writable(container: &Snapshot, root: &Root, path: &[u8]) -> Result<(), EngineError> {
    let refusal = match root.mount_of(path) {
        Some(mount) if mount.read_only => "mounted volume is marked read-only",
        None if container.spec().read_only => "container rootfs is marked read-only",
        _ => return Ok(()),
    };
    Err(EngineError::Forbidden(refusal.to_owned()))
}

#[cfg(test)]
mod tests;
