//! Exports a volume as a tar archive, and imports one.

use std::{
    io::{self, Read, Write},
    path::Path,
    slice,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use shoal_types::{ContainerId, text::error_chain};
use tokio::{io::AsyncRead, sync::mpsc, time::timeout};

use super::{
    access::Watchdog,
    long_paths::{self, MAX_PATH_BYTES},
    pack::{Form, pack_pinned},
    root::{Root, open},
    stream::{Archive, Blocking, packed},
    unpack::{Rules, unpack},
};
use crate::{
    engine::Engine,
    error::EngineError,
    owner::Command,
    snapshot::Snapshot,
    spawn::blocking,
    standalone::Status,
    volumes::{Volume, pin::Pin},
};

/// How long a client may stop reading while containers are paused for its export.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

type Sender = mpsc::Sender<io::Result<Bytes>>;

/// How an export treats the containers that can write to the volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExportMode {
    /// Reads a snapshot, or a temporary copy for whose last changes they are paused.
    Copy,
    /// Pauses them until the archive ends, which needs no space.
    Pause,
    /// Ignores them, so the files may be from different moments.
    Live,
}

impl Engine {
    /// Returns a volume's files as a tar archive. Unless `mode` is live, it holds the files of one
    /// instant, or ends with an error.
    pub async fn export_volume(
        &self,
        name: &str,
        mode: ExportMode,
    ) -> Result<Archive, EngineError> {
        let volume = self.inspect_volume(name).await?;
        if volume.has_file_system() {
            return Err(EngineError::Invalid(format!(
                "cannot export volume {name}: it has driver options; back up the storage that it mounts"
            )));
        }

        let directory = volume.files();
        if let Some(path) = blocking(move || long_paths::find(&directory)).await {
            let start: String = String::from_utf8_lossy(&path).chars().take(60).collect();
            return Err(EngineError::Invalid(format!(
                "cannot export volume {name}: the path that starts with {start:?} is longer than \
                 {MAX_PATH_BYTES} bytes; move or remove its deepest directories"
            )));
        }

        let archive = match mode {
            ExportMode::Copy => self.archive_of_instant(&volume).await?,
            ExportMode::Pause => return self.export_paused(volume).await,
            ExportMode::Live => self.archive_of(&volume),
        };
        let archive = archive.inspect_err(move |error| {
            tracing::warn!(volume.name = %volume.name, ?error, "failed to export a volume");
        });
        Ok(archive.boxed())
    }

    async fn archive_of_instant(&self, volume: &Volume) -> Result<Archive, EngineError> {
        let (volumes, own, name) = (self.volumes().clone(), volume.clone(), &volume.name);
        let pin = blocking(move || volumes.pin(&own)).await;
        let mut pin = pin.map_err(EngineError::failed)?;

        // Without a writer, the volume needs no copy. The watch begins first, so that it misses none.
        pin.new_writers = Some(self.volumes().watch_writers(name));
        if self.writers(slice::from_ref(name)).await?.is_empty() {
            let files = volume.files();
            return Ok(packed(Watchdog::default(), move |out| {
                pack_volume(&files, &[pin], out)
            }));
        }
        pin.new_writers = None;

        let copied = self.copy_volumes(slice::from_ref(name)).await;
        let (copies, _) = copied.map_err(|error| match error {
            EngineError::Conflict(_) => error,
            error => EngineError::Failed(format!(
                "failed to copy volume {name} for the export: {}. To export it without a copy, stop \
                 its containers, or use --pause",
                error_chain(&error)
            )),
        })?;
        Ok(packed(Watchdog::default(), move |out| {
            let copy = copies.first().ok_or(io::ErrorKind::NotFound)?;
            pack_volume(copy.path(), &[pin], out)
        }))
    }

    async fn export_paused(&self, volume: Volume) -> Result<Archive, EngineError> {
        let name = &volume.name;
        let writers = self.writers(slice::from_ref(name)).await?;
        let held = self.inner.records.held();
        if let Some(writer) = writers.iter().find(|writer| held.contains(&writer.id())) {
            return Err(already_held(name, writer));
        }
        let (sender, mut receiver) = mpsc::channel(1);
        let engine = self.clone();
        // A separate task resumes the containers even if the client disconnects.
        tokio::spawn(async move {
            let mut paused = Vec::new();
            let mut result = engine
                .send_paused(&volume, &writers, &mut paused, &sender)
                .await;
            for id in paused {
                result = result.and(engine.resume_writer(id).await);
            }
            if let Err(error) = result {
                let error = error_chain(&error);
                tracing::warn!(volume.name = %volume.name, error, "failed to export a volume");
                // The client may have disconnected.
                let _ = sender.send(Err(io::Error::other(error))).await;
            }
        });
        Ok(stream::poll_fn(move |context| receiver.poll_recv(context)).boxed())
    }

    /// Fills an empty or missing volume from a tar archive. The volume gets all of the files or none.
    ///
    /// A volume that belongs to no stack gets the label of `stack`.
    pub async fn import_volume(
        &self,
        name: &str,
        stack: Option<String>,
        archive: impl AsyncRead + Unpin + Send + 'static,
    ) -> Result<Volume, EngineError> {
        let (engine, name) = (self.clone(), name.to_owned());
        let archive = Blocking::new(archive, Watchdog::default());
        blocking(move || {
            let is_used = || engine.runs_with_volume(&name);
            let write = |directory: &Path| unpack_volume(directory, archive);
            engine
                .volumes()
                .import(&name, stack.as_deref(), is_used, write)
        })
        .await
    }

    fn archive_of(&self, volume: &Volume) -> Archive {
        let (volumes, volume) = (self.volumes().clone(), volume.clone());
        packed(Watchdog::default(), move |out| {
            let pin = volumes.pin(&volume).map_err(io::Error::other)?;
            pack_volume(&volume.files(), &[pin], out)
        })
    }

    /// Pauses the writers and sends the archive. The caller must resume the containers in `paused`, also after an error.
    async fn send_paused(
        &self,
        volume: &Volume,
        writers: &[Snapshot],
        paused: &mut Vec<ContainerId>,
        sender: &Sender,
    ) -> Result<(), EngineError> {
        for writer in writers.iter().filter(|c| c.status() == Status::Running) {
            let (id, records) = (writer.id(), &self.inner.records);
            if !records.hold(&id).map_err(EngineError::failed)? {
                return Err(already_held(&volume.name, writer));
            }
            let pausing = self.execute(id, Command::Pause).await;
            pausing.inspect_err(|_| records.release(&id))?;
            paused.push(id);
        }
        let mut archive = self.archive_of(volume);
        // The last chunk has the end marker. It is sent after the check, so that an inconsistent archive cannot be imported.
        let mut last = None;
        while let Some(chunk) = archive.next().await {
            send(sender, last.replace(chunk.map_err(EngineError::failed)?)).await?;
        }
        let after = self.writers(slice::from_ref(&volume.name)).await?;
        let same_ids = after
            .iter()
            .map(Snapshot::id)
            .eq(writers.iter().map(Snapshot::id));
        if !same_ids || after.iter().any(|writer| writer.status() != Status::Paused) {
            let text = "a container that writes to the volume was started, resumed or stopped during the export";
            return Err(EngineError::Conflict(text.to_owned()));
        }
        send(sender, last).await
    }

    pub(crate) async fn resume_writer(&self, id: ContainerId) -> Result<(), EngineError> {
        // The command updates the container's status and emits its event, but fails if the container is no longer paused.
        if self.execute(id, Command::Unpause).await.is_err() {
            return self.inner.resume(id).await;
        }
        self.inner.records.release(&id);
        Ok(())
    }
}

fn already_held(volume: &str, writer: &Snapshot) -> EngineError {
    EngineError::Conflict(format!(
        "cannot export volume {volume}: container {} is paused for another export or a commit; retry when it has finished",
        writer.name()
    ))
}

async fn send(sender: &Sender, chunk: Option<Bytes>) -> Result<(), EngineError> {
    let Some(chunk) = chunk else {
        return Ok(());
    };
    match timeout(STALL_TIMEOUT, sender.send(Ok(chunk))).await {
        Ok(Ok(())) => Ok(()),
        _ => Err(EngineError::Failed("the client stopped reading".to_owned())),
    }
}

/// The entry `./` holds the owner and mode of the directory itself, which databases check.
pub(super) fn pack_volume(directory: &Path, pins: &[Pin], out: &mut dyn Write) -> io::Result<()> {
    let root = Root::new(open(directory)?);
    pack_pinned(&root, b"", Some(b"."), Form::Volume, pins, out)
}

pub(super) fn unpack_volume(directory: &Path, archive: impl Read) -> Result<(), EngineError> {
    let root = Root::new(open(directory).map_err(EngineError::failed)?);
    let rules = Rules {
        is_restore: true,
        ..Rules::default()
    };
    Ok(unpack(&root, Vec::new(), archive, rules)?)
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeMap,
        fs,
        os::unix::fs::{MetadataExt, PermissionsExt, symlink},
        path::PathBuf,
    };

    use super::*;
    use crate::volumes::Volumes;

    struct Fixture {
        directory: tempfile::TempDir,
        volumes: Volumes,
        archive: Vec<u8>,
    }

    impl Fixture {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let source = directory.path().join("source");
            fs::create_dir_all(source.join("dev")).unwrap();
            fs::write(source.join("dev/rows"), "order").unwrap();
            fs::write(source.join("zeros"), [0; 2048]).unwrap();
            fs::hard_link(source.join("dev/rows"), source.join("hard")).unwrap();
            symlink("/etc/passwd", source.join("soft")).unwrap();
            fs::set_permissions(&source, fs::Permissions::from_mode(0o700)).unwrap();
            let mut archive = Vec::new();
            pack_volume(&source, &[], &mut archive).unwrap();
            Self {
                volumes: Volumes::open(directory.path().join("volumes")).unwrap(),
                directory,
                archive,
            }
        }

        fn import(&self, length: usize, is_used: bool) -> Result<PathBuf, EngineError> {
            let write = |directory: &Path| unpack_volume(directory, &self.archive[..length]);
            Ok(self
                .volumes
                .import("data", Some("shop"), || is_used, write)?
                .mountpoint)
        }
    }

    #[test]
    fn an_import_restores_files_links_and_the_mode_of_the_volume() {
        let fixture = Fixture::new();
        let data = fixture.import(fixture.archive.len(), false).unwrap();
        assert_eq!(fs::metadata(&data).unwrap().mode() & 0o777, 0o700);
        assert_eq!(fs::read(data.join("dev/rows")).unwrap(), b"order");
        assert_eq!(fs::metadata(data.join("hard")).unwrap().nlink(), 2);
        let target = fs::read_link(data.join("soft")).unwrap();
        assert_eq!(target, Path::new("/etc/passwd"));
    }

    #[test]
    fn a_truncated_archive_leaves_nothing_behind() {
        let fixture = Fixture::new();
        for length in (0..=fixture.archive.len() - 1024).step_by(256) {
            let result = fixture.import(length, false);
            assert!(
                matches!(result, Err(EngineError::Invalid(_))),
                "{length}: {result:?}"
            );
        }
        assert!(fixture.volumes.list().unwrap().is_empty());
        let staging = fixture.directory.path().join("volumes/.making");
        assert_eq!(fs::read_dir(staging).unwrap().count(), 0);
    }

    #[test]
    fn an_import_fails_if_a_move_sends_the_volume_meanwhile() {
        let (fixture, none) = (Fixture::new(), BTreeMap::new());
        let volume = fixture.volumes.ensure("data", &none, &none, None).unwrap();
        let write = |directory: &Path| {
            fixture.volumes.mark_untouched("data").unwrap();
            unpack_volume(directory, &fixture.archive[..])
        };

        let result = fixture.volumes.import("data", None, || false, write);
        assert!(
            matches!(result, Err(EngineError::Conflict(_))),
            "{result:?}"
        );
        assert!(volume.is_empty());
    }

    #[test]
    fn a_zeroed_header_does_not_end_the_archive() {
        let mut fixture = Fixture::new();
        let mut archive = tar::Archive::new(&fixture.archive[..]);
        let second = archive.entries().unwrap().nth(1).unwrap().unwrap();
        let start = usize::try_from(second.raw_header_position()).unwrap();
        fixture.archive[start..start + 512].fill(0);
        let result = fixture.import(fixture.archive.len(), false);
        assert!(matches!(result, Err(EngineError::Invalid(_))), "{result:?}");
    }

    #[test]
    fn a_volume_with_files_or_users_is_not_replaced() {
        let fixture = Fixture::new();
        let (length, none) = (fixture.archive.len(), BTreeMap::new());
        let volume = fixture.volumes.ensure("data", &none, &none, None).unwrap();
        assert!(matches!(
            fixture.import(length, true),
            Err(EngineError::Conflict(_))
        ));
        let file = volume.mountpoint.join("only-copy");
        fs::write(&file, "kept").unwrap();
        assert!(matches!(
            fixture.import(length, false),
            Err(EngineError::Conflict(_))
        ));
        assert_eq!(fs::read(&file).unwrap(), b"kept");
        fs::remove_file(file).unwrap();
        fixture.import(length, false).unwrap();
        assert_eq!(
            shoal_types::spec::stack_of(&fixture.volumes.get("data").unwrap().labels),
            Some("shop")
        );
    }

    #[test]
    fn an_import_restores_acls_and_adds_no_inherited_ones() {
        // The owner and user 70 have all permissions. The group has none, although the mask has all.
        let mut acl = 2_u32.to_le_bytes().to_vec();
        for (tag, permissions) in [(1, 7), (2, 7), (4, 0), (0x10, 7), (0x20, 0)] {
            acl.extend([tag, 0, permissions, 0]);
            acl.extend(if tag == 2 { 70 } else { u32::MAX }.to_le_bytes());
        }
        let [access, default] = super::super::pack::ACLS;
        let mut fixture = Fixture::new();
        let source = fixture.directory.path().join("source");
        for (path, name) in [("zeros", access), ("dev", default)] {
            rustix::fs::setxattr(
                source.join(path),
                name,
                &acl,
                rustix::fs::XattrFlags::empty(),
            )
            .unwrap();
        }
        fixture.archive.clear();
        pack_volume(&source, &[], &mut fixture.archive).unwrap();

        let data = fixture.import(fixture.archive.len(), false).unwrap();
        let read = |path, name| {
            let mut value = [0; 64];
            let length = rustix::fs::getxattr(data.join(path), name, &mut value[..]).ok()?;
            Some(value[..length].to_vec())
        };
        assert_eq!(read("zeros", access).as_ref(), Some(&acl));
        assert_eq!(read("dev", default), Some(acl));
        assert_eq!(read("dev/rows", access), None);
    }
}
