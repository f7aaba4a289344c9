//! Creates, lists, restores and removes the backups of a repository.
//!
//! A backup's tags hold the number and length of the files that restic was given. A restore
//! compares them with its result, which exposes a partial snapshot that could not be removed.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::Deserialize;
use shoal_types::{
    ClusterId, Timestamp,
    wire::backup::{Backup, Failure, FailureKind},
};
use tokio::{io::AsyncWrite, task::spawn_blocking, time::Instant};

use super::{
    DATA, Restic,
    cache::CACHE,
    failure::{explain, local},
    is_name,
    links::{self, Link},
    program::{HOW_TO_UPGRADE, Release, release},
    run::{Call, Output},
    supplement::{self, Supplement},
    target,
};

/// From this release on, restic itself preserves all targets of links.
const EXACT_LINKS: Release = (0, 17);
/// The first release that has `--sparse`.
const HOLES: Release = (0, 15);
/// The first release that has `--exclude-xattr`.
const ATTRIBUTE_FILTERS: Release = (0, 18);
/// Marks a backup with more such links than its tags can hold.
const UNTAGGED_LINKS: &str = "links=untagged";

/// The origin of a new backup.
#[derive(Debug, Clone)]
pub struct Tags {
    pub cluster: ClusterId,
    pub epoch: u64,
    pub run: String,
    pub time: Timestamp,
}

/// The number of regular files, and their total length. Each hard link counts, as in restic.
type Size = (u64, u64);

#[derive(Deserialize)]
struct Summary {
    /// Shortened by restic 0.14.
    snapshot_id: String,
    total_files_processed: u64,
    total_bytes_processed: u64,
}

#[derive(Deserialize)]
struct Snapshot {
    id: String,
    time: jiff::Timestamp,
    tags: Option<Vec<String>>,
}

impl Snapshot {
    /// Returns `None` for a snapshot that Shoal did not create.
    fn into_backup(self) -> Option<Backup> {
        let tags = self.tags?;
        let tag = |key: &str| tags.iter().find_map(|tag| tag.strip_prefix(key));
        Some(Backup {
            id: self.id,
            time: Timestamp(self.time.as_nanosecond().try_into().ok()?),
            cluster: tag("cluster=")?.parse().ok()?,
            epoch: tag("epoch=")?.parse().ok()?,
            run: tag("run=").filter(|run| is_run(run))?.to_owned(),
            files: tag("files=")?.parse().ok()?,
            bytes: tag("bytes=")?.parse().ok()?,
        })
    }
}

impl Restic {
    /// Backs up a directory that nothing writes to.
    pub async fn backup(&self, directory: &Path, tags: &Tags) -> Result<Backup, Failure> {
        let (size, links, supplement) = measure(directory).await?;
        self.progress.send_modify(|now| now.total_bytes = size.1);

        let mut call = backup_call(tags, size)?;
        if let Some(arguments) = links::arguments(&links) {
            call.args.extend(arguments);
        } else {
            self.require_exact_links().await?;
            call.args.push(format!("--tag={UNTAGGED_LINKS}"));
        }

        // A write through a memory map can change a file after its times, so restic must not skip
        // the files whose times are unchanged.
        call.args.extend(["--force".to_owned(), DATA.to_owned()]);
        call.data = Some(directory.to_owned());

        let (file, mut saved) = (self.clear_supplement().await?, size);
        if let Some(content) = supplement.encode() {
            saved = (size.0 + 1, size.1 + content.len() as u64);
            let written = tokio::fs::write(file, content).await;
            written.map_err(|error| local("list the files' attributes", &error))?;
            call.args.push(supplement::DIRECTORY.to_owned());
        }

        let backup = self.save(call, tags, saved).await?;
        Ok(Backup {
            files: size.0,
            bytes: size.1,
            ..backup
        })
    }

    /// Returns the host's directory that restic sees as [`supplement::DIRECTORY`].
    pub(super) fn supplements(&self) -> PathBuf {
        self.scratch.join("supplement")
    }

    /// Empties that directory, and returns the path of the supplement in it.
    async fn clear_supplement(&self) -> Result<PathBuf, Failure> {
        let directory = self.supplements();
        // It exists only after an earlier operation, and the creation fails if it remains.
        let _ = tokio::fs::remove_dir_all(&directory).await;
        let created = tokio::fs::create_dir(&directory).await;
        created.map_err(|error| local("create restic's cache", &error))?;
        Ok(directory.join(supplement::FILE))
    }

    /// Backs up `content` as the file `name`, without writing it to a disk, and `blobs` in the
    /// directory `/blobs/sha256`. A blob never changes, so restic skips those of the last backup.
    /// The size is not recorded, so only the result has it.
    pub async fn backup_archive(
        &self,
        (name, content): (&'static str, Vec<u8>),
        blobs: Vec<PathBuf>,
        tags: &Tags,
    ) -> Result<Backup, Failure> {
        let mut size = (1 + blobs.len() as u64, content.len() as u64);
        for blob in &blobs {
            size.1 += blob
                .metadata()
                .map_err(|error| local("read an image layer", &error))?
                .len();
        }

        if CACHE.lock().key(&self.repository).is_none() {
            self.probe().await?;
        }

        let mut call = backup_call(tags, (0, 0))?;
        call.args.push(name.to_owned());
        call.args
            .extend((!blobs.is_empty()).then(|| "/blobs".to_owned()));
        (call.archive, call.blobs) = (Some((name, content)), blobs);
        self.save(call, tags, size).await
    }

    async fn save(&self, mut call: Call, tags: &Tags, size: Size) -> Result<Backup, Failure> {
        // With this tag, a list of the backups tells any node which key to try first.
        let key = CACHE.lock().key(&self.repository);
        call.args.extend(key.map(|key| format!("--tag=key={key}")));

        let output = self.run_locking(&call).await;
        self.finish(tags, output, size).await
    }

    async fn finish(
        &self,
        tags: &Tags,
        output: Result<Output, Failure>,
        size: Size,
    ) -> Result<Backup, Failure> {
        let id = self
            .settle(tags, output.and_then(|output| saved_id(&output, size)))
            .await;
        CACHE
            .lock()
            .record(&self.repository, id.is_ok(), Instant::now());
        Ok(Backup {
            id: id?,
            time: tags.time,
            cluster: tags.cluster,
            epoch: tags.epoch,
            run: tags.run.clone(),
            files: size.0,
            bytes: size.1,
        })
    }

    /// Reads a saved backup from the target and returns its full ID, or removes the snapshot of a
    /// failed one.
    pub(super) async fn settle(
        &self,
        tags: &Tags,
        id: Result<String, Failure>,
    ) -> Result<String, Failure> {
        let failure = match id {
            Ok(start) => {
                return match target::read_snapshot_id(&self.repository, &start).await {
                    Some(id) => Ok(id),
                    None => self.read_back(&start).await,
                };
            }
            Err(failure) => failure,
        };

        if let Ok((mut partial, _)) = self.readable().await {
            partial.retain(|backup| backup.run == tags.run && backup.time == tags.time);
            let ids: Vec<String> = partial.into_iter().map(|backup| backup.id).collect();
            if let Err(error) = self.forget(&ids).await {
                tracing::warn!(?ids, %error, "failed to remove a partial backup");
            }
        }
        Err(failure)
    }

    /// Returns the full ID of a snapshot. restic's cache has a copy, which says nothing about the target.
    async fn read_back(&self, id: &str) -> Result<String, Failure> {
        let call = Call::reading(&["snapshots", "--json", "--no-cache", id]);
        let output = self.run(&call).await?;

        match serde_json::from_str::<[Snapshot; 1]>(&output.text) {
            Ok([snapshot]) if snapshot.id.starts_with(id) => Ok(snapshot.id),
            _ => {
                let message = format!(
                    "the backup target {} accepted backup {id:.8} of {}, but does not return it; check the target's storage",
                    self.repository.target, self.repository.path
                );
                Err(Failure::other(message))
            }
        }
    }

    /// Returns all backups, oldest first. Fails if one is unreadable, since it may be the newest.
    pub async fn list(&self) -> Result<Vec<Backup>, Failure> {
        let mut listed = self.readable().await?;
        // Without a lock, a backup can be removed while it is listed.
        if listed.1.is_some() {
            listed = self.readable().await?;
        }
        listed.1.map_or(Ok(listed.0), Err)
    }

    /// Returns the backup with this ID, of which at least eight digits must be given.
    pub async fn find(&self, id: &str) -> Result<Backup, Failure> {
        let (mut backups, skipped) = self.readable().await?;
        backups.retain(|backup| id.len() >= 8 && backup.id.starts_with(id));

        match backups.pop() {
            Some(backup) if backups.is_empty() => Ok(backup),
            _ => Err(skipped.unwrap_or_else(|| {
                let message = format!("repository {} has no backup {id:?}", self.repository.path);
                Failure::new(FailureKind::Missing, message)
            })),
        }
    }

    /// Returns the readable backups, and the reason if restic has skipped others.
    async fn readable(&self) -> Result<(Vec<Backup>, Option<Failure>), Failure> {
        let output = self.run(&Call::reading(&["snapshots", "--json"])).await?;
        let snapshots = serde_json::from_str::<Vec<Snapshot>>(&output.text);
        let snapshots = snapshots.map_err(|e| local("read the list of backups", &e.into()))?;
        let tags = snapshots.iter().rev().flat_map(|snapshot| &snapshot.tags);
        if let Some(key) = tags.flatten().find_map(|tag| tag.strip_prefix("key=")) {
            CACHE.lock().set_key(&self.repository, key);
        }

        let mut backups: Vec<_> = snapshots
            .into_iter()
            .filter_map(Snapshot::into_backup)
            .collect();
        backups.sort_by_key(|backup| backup.time);

        let skipped = output
            .errors
            .lines()
            .find(|line| line.contains("load snapshot"));
        let mut skipped = skipped.map(|line| explain(&self.repository, line));
        if let Some(failure) = skipped.as_mut().filter(|f| f.kind == FailureKind::Damaged) {
            failure.message += "; to use the other backups, move that file out of snapshots/";
        }
        Ok((backups, skipped))
    }

    /// Restores a backup into an empty directory, including that directory's owner and mode. The
    /// files are not flushed.
    pub async fn restore(&self, backup: &Backup, directory: &Path) -> Result<(), Failure> {
        check_id(&backup.id)?;
        self.progress
            .send_modify(|now| now.total_bytes = backup.bytes);

        let (mut args, release) = (
            vec!["restore", &backup.id, "--target=/"],
            self.release().await?,
        );
        if release >= Some(HOLES) {
            args.push("--sparse");
        }
        // restic removes the attributes that the backup lacks, which SELinux refuses for its label.
        if release >= Some(ATTRIBUTE_FILTERS) {
            args.push("--exclude-xattr=security.selinux");
        }
        let mut call = Call::reading(&args);
        call.data = Some(directory.to_owned());
        let supplement = self.clear_supplement().await?;
        self.run(&call).await?;

        let ((files, bytes), links, _) = measure(directory).await?;
        if (files, bytes) == (backup.files, backup.bytes) {
            self.repair_links(&backup.id, directory, links).await?;
            return apply_supplement(supplement, directory.to_owned()).await;
        }
        let message = format!(
            "backup {:.8} is incomplete: it has {files} of {} files and {bytes} of {} bytes",
            backup.id, backup.files, backup.bytes
        );
        Err(Failure::new(FailureKind::Damaged, message))
    }

    async fn repair_links(
        &self,
        id: &str,
        directory: &Path,
        mut links: Vec<Link>,
    ) -> Result<(), Failure> {
        links.retain(Link::is_utf8);
        if links.is_empty() {
            return Ok(());
        }

        let output = self
            .run(&Call::reading(&["snapshots", "--json", id]))
            .await?;
        let snapshots = serde_json::from_str::<[Snapshot; 1]>(&output.text);
        let [snapshot] = snapshots.map_err(|e| local("read the backup's tags", &e.into()))?;
        let (tags, directory) = (snapshot.tags.unwrap_or_default(), directory.to_owned());
        if tags.iter().any(|tag| tag == UNTAGGED_LINKS) {
            return self.require_exact_links().await;
        }

        let repair = move || {
            links
                .iter()
                .try_for_each(|link| link.repair(&directory, &tags))
        };
        let repaired = spawn_blocking(repair).await.map_err(io::Error::other);
        repaired
            .flatten()
            .map_err(|error| local("restore a symbolic link", &error))
    }

    async fn release(&self) -> Result<Option<Release>, Failure> {
        Ok(release(&self.run(&Call::reading(&["version"])).await?.text))
    }

    async fn require_exact_links(&self) -> Result<(), Failure> {
        if self.release().await? >= Some(EXACT_LINKS) {
            return Ok(());
        }
        let message =
            format!("this restic would change symbolic links that are not UTF-8; {HOW_TO_UPGRADE}");
        Err(Failure::new(FailureKind::Program, message))
    }

    /// Writes the file `name` of a backup to `output`, or a tar archive if it is a directory.
    pub async fn dump(
        &self,
        id: &str,
        name: &str,
        output: impl AsyncWrite + Unpin + Send,
    ) -> Result<(), Failure> {
        check_id(id)?;
        let path = format!("/{}", name.trim_start_matches('/'));
        let call = Call::reading(&["dump", id, &path, "--quiet"]);
        Box::pin(self.pipe(&call, Some(output))).await.map(drop)
    }

    /// Removes the backups with these IDs, if they exist.
    pub async fn forget(&self, ids: &[String]) -> Result<(), Failure> {
        ids.iter().try_for_each(|id| check_id(id))?;
        let present = self.present(ids).await?;
        if present.is_empty() {
            return Ok(());
        }

        let mut call = Call::writing(&["forget"]);
        call.args.extend(present);
        let errors = self.run_locking(&call).await?.errors;

        // restic exits with 0 if an append-only server refuses the removal.
        if errors.is_empty() || self.present(ids).await?.is_empty() {
            return Ok(());
        }
        Err(explain(&self.repository, &errors))
    }

    /// Returns those of `ids` that the repository has.
    async fn present(&self, ids: &[String]) -> Result<Vec<String>, Failure> {
        let mut ids = ids.to_vec();
        if !ids.is_empty() {
            let all = self.run(&Call::reading(&["list", "snapshots"])).await?.text;
            ids.retain(|id| all.contains(id.as_str()));
        }
        Ok(ids)
    }
}

fn backup_call(tags: &Tags, (files, bytes): Size) -> Result<Call, Failure> {
    let (cluster, epoch, run) = (tags.cluster, tags.epoch, &tags.run);
    if !is_run(run) {
        return Err(Failure::other("invalid ID of a backup run"));
    }
    let time = jiff::Timestamp::from_nanosecond(tags.time.0.into());
    let time = time.map_err(|error| Failure::other(error.to_string()))?;

    Ok(Call::writing(&[
        "backup",
        "--json",
        // restic looks for the previous backup by the host's name, and volumes move.
        "--host=shoal",
        &format!("--time={}", time.strftime("%Y-%m-%d %H:%M:%S%.f")),
        &format!("--tag=cluster={cluster},epoch={epoch},run={run},files={files},bytes={bytes}"),
    ]))
}

/// Returns the ID of the new snapshot, if it has all files.
fn saved_id(output: &Output, (files, bytes): Size) -> Result<String, Failure> {
    let mut lines = output.text.lines();
    let summary = lines.find_map(|line| serde_json::from_str::<Summary>(line).ok());
    let summary = summary.ok_or_else(|| Failure::other("restic did not report a snapshot"))?;

    let saved = (summary.total_files_processed, summary.total_bytes_processed);
    if saved == (files, bytes) {
        return Ok(summary.snapshot_id);
    }
    Err(Failure::other(format!(
        "restic saved {} of {files} files and {} of {bytes} bytes",
        saved.0, saved.1
    )))
}

async fn apply_supplement(file: PathBuf, volume: PathBuf) -> Result<(), Failure> {
    let apply = move || match file.symlink_metadata() {
        Ok(found) if found.is_file() => supplement::apply(&fs::read(file)?, &volume),
        _ => Ok(()),
    };
    let applied = spawn_blocking(apply).await.map_err(io::Error::other);
    applied
        .flatten()
        .map_err(|error| local("restore the files' attributes", &error))
}

async fn measure(directory: &Path) -> Result<(Size, Vec<Link>, Supplement), Failure> {
    let top = directory.to_owned();
    let walk = move || -> io::Result<_> {
        let (mut pending, mut links) = (vec![top.clone()], Vec::new());
        let (mut files, mut bytes, mut supplement) = (0, 0_u64, Supplement::default());
        supplement.add(&top, &top, &top.metadata()?)?;
        while let Some(directory) = pending.pop() {
            for entry in fs::read_dir(directory)? {
                let entry = entry?;
                let metadata = entry.metadata()?;
                supplement.add(&top, &entry.path(), &metadata)?;
                if metadata.is_dir() {
                    pending.push(entry.path());
                } else if metadata.is_file() {
                    files += 1;
                    bytes = bytes.saturating_add(metadata.len());
                } else if metadata.is_symlink() {
                    links.extend(Link::read(&top, &entry.path())?);
                }
            }
        }
        Ok(((files, bytes), links, supplement))
    };

    let size = spawn_blocking(walk).await.map_err(io::Error::other);
    size.flatten()
        .map_err(|error| local("count the volume's files", &error))
}

fn is_run(run: &str) -> bool {
    run.is_empty() || (run.len() <= 256 && is_name(run))
}

fn check_id(id: &str) -> Result<(), Failure> {
    if id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(());
    }
    Err(Failure::other(
        "a backup's ID must have 64 hexadecimal digits",
    ))
}
