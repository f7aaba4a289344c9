//! Extracts the files of an archive so that they can be read in any order.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead as _, BufReader, Read, Seek as _, SeekFrom, Write as _},
    path::PathBuf,
};

use super::error::{FILES_MAX, LoadError};
use crate::{
    blobs::TemporaryPath,
    disk_space::SpaceGuard,
    store::Inner,
    unpack::{Compression, Kind, Member, TarReader},
};

/// Largest JSON file that is read into memory.
const JSON_MAX: u64 = 16 << 20;

/// Copies all of `from`. Fails if disk space runs low.
pub(crate) fn receive_file(
    from: &mut impl Read,
    to: &mut File,
    space: &mut SpaceGuard,
) -> io::Result<()> {
    let mut buffer = vec![0; 128 * 1024];
    loop {
        let n = match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(n) => n,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        space.before(to, n as u64)?;
        to.write_all(&buffer[..n])?;
    }
}

/// Copies a member, restoring the holes of a sparse file.
fn receive_member(
    member: &Member,
    from: &mut impl Read,
    to: &mut File,
    space: &mut SpaceGuard,
) -> io::Result<()> {
    let Some(extents) = &member.extents else {
        return receive_file(from, to, space);
    };
    for extent in extents {
        to.seek(SeekFrom::Start(extent.offset))?;
        receive_file(&mut from.by_ref().take(extent.length), to, space)?;
    }
    to.set_len(member.size)
}

/// The files of an archive, stored under numeric names in a temporary directory.
pub(super) struct Archive {
    directory: TemporaryPath,
    files: BTreeMap<String, PathBuf>,
    /// The links with which older versions of `docker save` deduplicate equal layers.
    links: BTreeMap<String, String>,
}

impl Archive {
    pub(super) fn receive(
        inner: &Inner,
        input: &mut (impl Read + Send),
    ) -> Result<Self, LoadError> {
        let io_error = |action| move |source| LoadError::Io(action, source);
        let limit = inner.limits.bytes;
        let too_large = || LoadError::TooLarge { limit };
        let directory = inner.blobs.temporary_path("load");
        std::fs::create_dir(directory.path()).map_err(io_error("create temporary directory"))?;

        let mut input = BufReader::with_capacity(128 * 1024, input);
        let start = input.fill_buf().map_err(io_error("receive archive"))?;
        let plain = Compression::of(start)
            .reader(input)
            .map_err(io_error("receive archive"))?;
        let mut tar = TarReader::new(plain);
        let mut archive = Self {
            directory,
            files: BTreeMap::new(),
            links: BTreeMap::new(),
        };
        let mut total = 0_u64;
        let mut space = SpaceGuard::new(inner.limits.keep_free);
        while let Some(member) = tar.next()? {
            let Some(name) = clean(&String::from_utf8_lossy(&member.path)) else {
                continue;
            };
            if archive.files.len() + archive.links.len() >= FILES_MAX {
                return Err(too_large());
            }
            match member.kind {
                Kind::File => {
                    total = total.saturating_add(member.size);
                    if total > limit {
                        return Err(too_large());
                    }
                    let path = archive
                        .directory
                        .path()
                        .join(archive.files.len().to_string());
                    let mut file =
                        File::create_new(&path).map_err(io_error("write temporary file"))?;
                    receive_member(&member, &mut tar, &mut file, &mut space)
                        .map_err(io_error("receive archive"))?;
                    archive.files.insert(name, path);
                }
                Kind::Symlink | Kind::HardLink => {
                    let target = String::from_utf8_lossy(&member.link).into_owned();
                    let target = match (member.kind, name.rsplit_once('/')) {
                        (Kind::Symlink, Some((parent, _))) => format!("{parent}/{target}"),
                        _ => target,
                    };
                    if let Some(target) = clean(&target) {
                        archive.links.insert(name, target);
                    }
                }
                _ => {}
            }
        }
        tar.drain()?;
        Ok(archive)
    }

    pub(super) fn find(&self, name: &str) -> Option<&PathBuf> {
        let mut name = clean(name)?;
        // Links may point to links. A loop is treated as a missing file.
        for _ in 0..16 {
            if let Some(path) = self.files.get(&name) {
                return Some(path);
            }
            name.clone_from(self.links.get(&name)?);
        }
        None
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    pub(super) fn path(&self, name: &str) -> Result<&PathBuf, LoadError> {
        self.find(name)
            .ok_or_else(|| LoadError::Missing(name.to_owned()))
    }

    pub(super) fn open(&self, name: &str) -> Result<File, LoadError> {
        File::open(self.path(name)?).map_err(|source| LoadError::Io("read temporary file", source))
    }

    pub(super) fn read(&self, name: &str) -> Result<Vec<u8>, LoadError> {
        let mut content = Vec::new();
        self.open(name)?
            .take(JSON_MAX)
            .read_to_end(&mut content)
            .map_err(|source| LoadError::Io("read temporary file", source))?;
        Ok(content)
    }
}

/// Removes `.`, `..` and redundant slashes from a name. Returns `None` if it escapes the archive.
fn clean(name: &str) -> Option<String> {
    let mut names: Vec<&str> = Vec::new();
    for part in name.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                names.pop()?;
            }
            part => names.push(part),
        }
    }
    (!names.is_empty()).then(|| names.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_in_an_image_archive_cannot_escape_its_root() {
        assert_eq!(clean("./a//b/../c").as_deref(), Some("a/c"));
        assert_eq!(clean("/a").as_deref(), Some("a"));
        assert_eq!(clean("../a"), None);
        assert_eq!(clean("a/../.."), None);
        assert_eq!(clean("./"), None);
    }
}
