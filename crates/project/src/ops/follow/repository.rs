//! Compares the user's checkout with the one that the cluster would make.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use shoal_api_types::wire::StoredFile;
use shoal_compose::selection::relative;
use shoal_types::selection::{self, encryption_of};

use crate::{
    error::{Error, Result},
    platform,
    run::git::git,
    translate::{
        ignored::{FILTERED, git_root},
        origin,
        paths::content,
    },
};

/// The Git checkout around the working directory. Names are relative to its root.
pub struct Repository {
    pub root: PathBuf,
    /// The name of the working directory.
    pub prefix: String,
    /// The object ID of each tracked file.
    ids: BTreeMap<String, String>,
    filtered: BTreeSet<String>,
    modified: BTreeSet<String>,
}

impl Repository {
    pub async fn open() -> Option<Self> {
        let here = std::env::current_dir().ok()?;
        let root = git_root(&here)?;
        let list = async |args: &[&str]| -> Option<BTreeSet<String>> {
            let text = git(root, &[&["ls-files", "-z"], args].concat()).await?;
            Some(text.split_terminator('\0').map(str::to_owned).collect())
        };

        let ids = list(&["--stage"]).await?.into_iter().filter_map(|line| {
            let (fields, name) = line.split_once('\t')?;
            Some((name.to_owned(), fields.split(' ').nth(1)?.to_owned()))
        });
        Some(Self {
            ids: ids.collect(),
            filtered: list(&FILTERED).await?,
            modified: list(&["--modified"]).await?,
            prefix: relative(&here, root),
            root: root.to_owned(),
        })
    }

    /// Returns `URL#BRANCH` for the upstream of the current branch, without a login.
    pub async fn upstream(&self) -> Result<String> {
        let ask = async |args: &[&str]| Some(git(&self.root, args).await?.trim().to_owned());
        let lacks = |what: &str| {
            Error::message(format!(
                "this checkout has no {what}: pass the repository as URL#BRANCH"
            ))
        };

        let branch = ask(&["symbolic-ref", "--short", "HEAD"])
            .await
            .ok_or_else(|| lacks("current branch"))?;
        let remote = ask(&["config", &format!("branch.{branch}.remote")]).await;
        let url = ask(&[
            "remote",
            "get-url",
            "--",
            remote.as_deref().unwrap_or("origin"),
        ])
        .await;
        let mut url = url.ok_or_else(|| lacks("remote"))?;
        if let Some((scheme @ ("http" | "https"), rest)) = url.split_once("://")
            && let Some((login, address)) = rest.rsplit_once('@')
            && !login.contains('/')
        {
            url = format!("{scheme}://{address}");
        }

        let merged = ask(&["config", &format!("branch.{branch}.merge")]).await;
        Ok(format!(
            "{url}#{}",
            merged.unwrap_or(branch).trim_start_matches("refs/heads/")
        ))
    }

    pub(super) async fn has_commit(&self, hash: &str) -> bool {
        hash.bytes().all(|byte| byte.is_ascii_hexdigit())
            && git(&self.root, &["cat-file", "-e", hash]).await.is_some()
    }

    /// Returns `None` for an absolute `path` outside the checkout.
    pub fn name_of(&self, path: &Path) -> Option<String> {
        let path = path_clean::clean(path);
        path.starts_with(&self.root)
            .then(|| relative(&path, &self.root))
    }

    /// Returns whether Git tracks the file at `path`, or one below it.
    pub(super) fn has(&self, path: &Path) -> bool {
        self.name_of(path).is_some_and(|name| {
            let prefix = format!("{name}/");
            let next = self.ids.range(prefix.clone()..).next();
            name.is_empty()
                || self.ids.contains_key(&name)
                || next.is_some_and(|(other, _)| other.starts_with(&prefix))
        })
    }

    /// Describes `path` without its content. `project` is the project's directory.
    pub(super) fn entry(&self, path: &Path, project: &Path) -> Option<StoredFile> {
        let metadata = path
            .metadata()
            .ok()
            .filter(|found| found.is_dir() || found.is_file())?;
        let found = content::attributes(
            &metadata,
            platform::file_owner(&project.metadata().ok()?),
            false,
        );
        Some(StoredFile {
            path: self.name_of(path).filter(|name| !name.is_empty())?,
            is_directory: metadata.is_dir() && !self.has(path),
            mode: found.mode,
            uid: found.owner.0,
            gid: found.owner.1,
            ..StoredFile::default()
        })
    }

    /// Returns the entries at and below `top` that the cluster's checkout would lack, or have with
    /// other attributes or as ciphertext. Returns `None` if they exceed the limits.
    pub async fn missing(&self, top: &Path, project: &Path) -> Result<Option<Vec<StoredFile>>> {
        let target = top
            .canonicalize()
            .ok()
            .filter(|_| top.is_symlink() && self.has(top));
        let mut pending = vec![target.unwrap_or_else(|| top.to_owned())];
        pending.retain(|path| self.name_of(path).is_some());

        let (mut found, mut bytes) = (Vec::new(), 0);
        while let Some(path) = pending.pop() {
            let children = fs::read_dir(&path)
                .into_iter()
                .flatten()
                .flatten()
                .map(|child| child.path());
            pending
                .extend(children.filter(|child| !child.is_symlink() && !child.ends_with(".git")));
            let Some(mut file) = self.entry(&path, project) else {
                continue;
            };

            let is_tracked = self.has(&path);
            file.replaces = self.encrypted_blob(&file.path).await.unwrap_or_default();
            if !file.is_directory && (!is_tracked || !file.replaces.is_empty()) {
                bytes += path.metadata().map_or(0, |found| found.len());
                if bytes > selection::StoredFile::MAX_BYTES as u64 {
                    return Ok(None);
                }
                file.content =
                    Some(BASE64_STANDARD.encode(fs::read(&path).map_err(Error::path(&path))?));
            }

            if !(is_tracked && is_usual(&file) && file.content.is_none()) {
                found.push(file);
            }
            if found.len() > selection::StoredFile::MAX_COUNT {
                return Ok(None);
            }
        }
        Ok(Some(found))
    }

    /// Returns the empty directories below `top`, and the tracked entries whose attributes Git lacks.
    pub(super) fn layout(&self, top: &Path, project: &Path) -> Vec<StoredFile> {
        let (mut found, mut pending) = (Vec::new(), vec![top.to_owned()]);
        while let Some(path) = pending.pop() {
            let mut children = fs::read_dir(&path)
                .into_iter()
                .flatten()
                .flatten()
                .map(|child| child.path());
            if self.has(&path) {
                pending.extend(children.filter(|child| !child.is_symlink()));
                found.extend(self.entry(&path, project).filter(|file| !is_usual(file)));
            } else if children.next().is_none() {
                found.extend(self.entry(&path, project).filter(|file| file.is_directory));
            }
        }
        found
    }

    /// Returns the ID of the blob of `name`, if this checkout has that file decrypted.
    async fn encrypted_blob(&self, name: &str) -> Option<String> {
        let (id, is_filtered) = (self.ids.get(name)?, self.filtered.contains(name));
        if !(is_filtered || self.modified.contains(name))
            || origin::encryption(&self.root.join(name)).is_some()
        {
            return None;
        }

        let is_encrypted = if is_filtered {
            git(&self.root, &["hash-object", "--no-filters", "--", name])
                .await?
                .trim()
                != id
        } else {
            encryption_of(git(&self.root, &["cat-file", "blob", id]).await?.as_bytes()).is_some()
        };
        is_encrypted.then(|| id.clone())
    }
}

/// The group's write permission comes from the user's umask.
fn is_usual(file: &StoredFile) -> bool {
    matches!(file.mode & !0o2020, 0o644 | 0o755) && (file.uid, file.gid) == (0, 0)
}
