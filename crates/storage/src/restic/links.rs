//! Preserves the targets of symbolic links that are not UTF-8.
//!
//! Old releases of restic replace the invalid bytes, in a backup and in a restore. A backup's tags
//! therefore have such targets too.

use std::{
    ffi::OsStr,
    fs, io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{MetadataExt as _, lchown, symlink},
    },
    path::{Path, PathBuf},
};

use super::supplement::set_modified;

/// Each listing reads the tags of all backups.
const MAX_TAG_BYTES: usize = 16 << 10;

/// A link whose target has invalid bytes, or their replacement.
pub(super) struct Link {
    /// Relative to the volume.
    path: PathBuf,
    target: PathBuf,
}

impl Link {
    pub(super) fn read(volume: &Path, link: &Path) -> io::Result<Option<Self>> {
        let target = fs::read_link(link)?;
        let is_affected = target
            .to_string_lossy()
            .contains(char::REPLACEMENT_CHARACTER);
        let path = link.strip_prefix(volume).map_err(io::Error::other)?;
        Ok(is_affected.then(|| Self {
            path: path.to_owned(),
            target,
        }))
    }

    pub(super) fn is_utf8(&self) -> bool {
        self.target.to_str().is_some()
    }

    fn key(&self) -> String {
        format!("link.{}=", hex::encode(self.path.as_os_str().as_bytes()))
    }

    /// Gives a restored link the target that `tags` have for it.
    pub(super) fn repair(&self, volume: &Path, tags: &[String]) -> io::Result<()> {
        let key = self.key();
        let Some(target) = tags.iter().find_map(|tag| tag.strip_prefix(&key)) else {
            return Ok(());
        };
        let target = hex::decode(target).map_err(io::Error::other)?;

        let path = volume.join(&self.path);
        let parent = path.with_file_name(".");
        let (own, of_parent) = (path.symlink_metadata()?, parent.metadata()?);
        fs::remove_file(&path)?;
        symlink(OsStr::from_bytes(&target), &path)?;
        lchown(&path, Some(own.uid()), Some(own.gid()))?;

        for (path, before) in [(path, own), (parent, of_parent)] {
            set_modified(&path, (before.mtime(), before.mtime_nsec()))?;
        }
        Ok(())
    }
}

/// Returns restic's arguments that record the links, or `None` if they are too many.
pub(super) fn arguments(links: &[Link]) -> Option<Vec<String>> {
    let tags = links.iter().filter(|link| !link.is_utf8()).map(|link| {
        let target = hex::encode(link.target.as_os_str().as_bytes());
        format!("--tag={}{target}", link.key())
    });
    let tags: Vec<_> = tags.collect();
    (tags.iter().map(String::len).sum::<usize>() <= MAX_TAG_BYTES).then_some(tags)
}
