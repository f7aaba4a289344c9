//! `COPY` and `ADD`: selects files, computes their digest, and writes them to a layer.

use std::{
    collections::{BTreeMap, HashMap, HashSet, btree_map::Entry},
    io::{self, Write},
    sync::OnceLock,
};

use rustix::fs::FileType;
use sha2::{Digest as _, Sha256};
use shoal_engine::{
    FileStatus, Tree,
    image::pattern::{Ignored, Pattern, clean},
};

use crate::{
    blocking::check_cancelled,
    chmod::chmod,
    layer::{LayerWriter, Metadata},
    limits::{FILE_LIST_MAX, LINKED_MATCHES_MAX, check_count, check_size},
    path::{join, prefixes},
};

/// One file or directory to copy.
#[derive(Clone)]
pub(crate) struct Item {
    /// Its resolved path in the source tree.
    pub(crate) from: Vec<u8>,
    /// Its path in the image.
    pub(crate) to: Vec<u8>,
    pub(crate) status: FileStatus,
    /// A directory that a source names. Its contents are copied, but not its own mode and owner.
    pub(crate) is_top: bool,
}

/// The files that an instruction copies. The contents of directories are read on each pass and never listed: there may be millions.
pub(crate) struct Selection {
    /// The paths that the sources name. One whose contents are copied too has the base path for matching `exclude`.
    named: Vec<(Item, Option<Vec<u8>>)>,
    exclude: Ignored,
    /// The value of `--chmod`.
    mode: Option<String>,
    /// No file is newer than this time.
    pub(crate) latest: Option<i64>,
}

impl Selection {
    pub(crate) fn named(&self) -> impl Iterator<Item = &Item> {
        self.named.iter().map(|(item, _)| item)
    }

    /// Also copies the mode and owner of the directories that were named.
    pub(crate) fn keep_directories(&mut self) {
        for (item, _) in &mut self.named {
            item.is_top = false;
        }
    }

    /// Applies `--chmod` to the files. A numeric mode also applies to a target directory that does not exist yet.
    pub(crate) fn set_mode(&mut self, mode: &str, into: &Tree) -> io::Result<()> {
        let is_number = mode.bytes().all(|byte| byte.is_ascii_digit());
        let mut last = None;
        for (item, _) in &mut self.named {
            // With `--parents` the directory was added earlier, with its own owner.
            let is_again = last
                .replace(item.to.clone())
                .is_some_and(|last| last == item.to);
            if item.is_top
                && is_number
                && !is_again
                && into.status(&into.resolve(&item.to)?)?.is_none()
            {
                item.is_top = false;
                (item.status.uid, item.status.gid) = (0, 0);
            }
        }
        self.mode = Some(mode.to_owned());
        Ok(())
    }

    /// Visits every file, directories before their contents.
    fn each(&self, from: &Tree, mut visit: impl FnMut(&Item) -> io::Result<()>) -> io::Result<()> {
        let mut visit = |item: &mut Item| {
            let status = &mut item.status;
            if let Some(mode) = &self.mode {
                let is_directory = status.kind == FileType::Directory;
                status.mode = chmod(mode, status.mode, is_directory).unwrap_or(status.mode);
            }
            status.modified = status.modified.min(self.latest.unwrap_or(i64::MAX));
            visit(item)
        };
        for (top, above) in &self.named {
            check_cancelled()?;
            visit(&mut top.clone())?;
            let Some(above) = above
                .as_ref()
                .filter(|_| top.status.kind == FileType::Directory)
            else {
                continue;
            };
            let mut open = vec![(top.clone(), from.names(&top.from)?.into_iter())];
            while let Some((directory, names)) = open.last_mut() {
                check_cancelled()?;
                let Some(name) = names.next() else {
                    open.pop();
                    continue;
                };
                let real = join(&directory.from, &name);
                let shown =
                    (!self.exclude.is_empty()).then(|| join(above, &real[top.from.len()..]));
                // An excluded directory is still read, because a later pattern may re-include its files.
                let excluded = shown.filter(|shown| self.exclude.has(shown));
                if excluded
                    .as_ref()
                    .is_some_and(|shown| !self.exclude.may_keep_below(shown))
                {
                    continue;
                }
                let Some(status) = from.status(&real)? else {
                    continue;
                };
                let mut item = Item {
                    to: join(&directory.to, &name),
                    from: real,
                    status,
                    is_top: false,
                };
                if excluded.is_none() {
                    visit(&mut item)?;
                }
                if status.kind == FileType::Directory {
                    let names = from.names(&item.from)?.into_iter();
                    open.push((item, names));
                }
            }
        }
        Ok(())
    }
}

/// The arguments of an instruction, with variables expanded.
#[derive(Debug, Clone)]
pub(crate) struct CopyArgs<'a> {
    pub(crate) sources: &'a [String],
    /// An absolute path in the image. A trailing slash makes it a directory.
    pub(crate) target: &'a str,
    pub(crate) parents: bool,
    /// The instruction has more sources than these, so the target is a directory.
    pub(crate) has_several: bool,
    pub(crate) exclude: &'a Ignored,
}

/// Overrides for the metadata of copied files. `None` keeps the source's value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Overrides {
    pub(crate) owner: Option<(u32, u32)>,
    /// `--chmod` does not apply, as for files from archives.
    pub(crate) keeps_modes: bool,
}

impl Overrides {
    fn apply(self, status: &FileStatus) -> Metadata {
        let metadata = Metadata::of(status);
        let (uid, gid) = self.owner.unwrap_or((metadata.uid, metadata.gid));
        Metadata {
            uid,
            gid,
            ..metadata
        }
    }
}

/// Selects one file or directory, for a destination that is empty.
pub(crate) fn select_one(from: &Tree, source: &str, target: &str) -> io::Result<Selection> {
    let args = CopyArgs {
        sources: &[literal(source)],
        target,
        parents: false,
        has_several: false,
        exclude: &Ignored::default(),
    };
    select(from, &Tree::nothing(), &args)
}

/// Finds the paths that the sources name, and their destinations in the image.
pub(crate) fn select(from: &Tree, into: &Tree, args: &CopyArgs<'_>) -> io::Result<Selection> {
    let (mut items, mut bytes) = (Vec::new(), 0);
    let target = clean(args.target);
    let mut named = Vec::new();
    for source in args.sources {
        for name in names(from, source)? {
            bytes += size_of::<Item>() + 2 * name.len() + target.len();
            check_size(bytes, FILE_LIST_MAX, "the paths of the sources")
                .map_err(io::Error::other)?;
            named.push((source, name));
        }
    }
    let is_directory = args.parents
        || args.has_several
        || named.len() > 1
        || args.target.ends_with('/')
        || args.target.ends_with("/.")
        || into
            .status(&into.resolve(target.as_bytes())?)?
            .is_some_and(|status| status.kind == FileType::Directory);
    let mut parents = HashSet::new();
    for (source, name) in named {
        check_cancelled()?;
        // `--parents` keeps the part after `/./`.
        let pivot = source
            .find("/./")
            .map_or(0, |at| clean(&source[..at]).len());
        let is_literal = name == clean(source).replace('\\', "").as_bytes();
        let mut real = from.resolve(&name)?;
        if !is_literal && from.status(&real)?.is_none() {
            // The pattern matched a dangling link.
            real = from.resolve_entry(&name)?;
        }
        let status = from.status(&real)?;
        let status = status.ok_or_else(|| missing(source))?;
        let kept = &name[pivot.min(name.len())..];
        let last = name.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        let is_top = status.kind == FileType::Directory;
        let to = if args.parents {
            join(target.as_bytes(), kept)
        } else if is_top {
            target.clone().into_bytes()
        } else if is_directory {
            join(target.as_bytes(), last)
        } else {
            // A link that a source names directly is followed.
            into.resolve(target.as_bytes())?
        };
        // Exclusions apply to the contents of a named directory, and to the matches of a pattern.
        let shown = if args.parents {
            join(b"", kept)
        } else {
            last.to_vec()
        };
        let is_kept_whole = is_top && (is_literal || args.exclude.may_keep_below(&shown));
        if !is_kept_whole && args.exclude.has(&shown) {
            continue;
        }
        if args.parents {
            // Directories that the image lacks get their metadata from the source.
            let start = name.len() - kept.len();
            for end in (start + 1..=name.len())
                .filter(|end| name.get(*end).is_none_or(|byte| *byte == b'/'))
            {
                let to = join(target.as_bytes(), &name[start..end]);
                let real = from.resolve(&name[..end])?;
                if let Some(status) = from
                    .status(&real)?
                    .filter(|is| is.kind == FileType::Directory)
                    && parents.insert(to.clone())
                    && into.status(&into.resolve(&to)?)?.is_none()
                {
                    let parent = Item {
                        from: real,
                        to,
                        status,
                        is_top: false,
                    };
                    items.push((parent, None));
                }
            }
        }
        let top = Item {
            from: real,
            to,
            status,
            is_top,
        };
        let above = if args.parents { &shown[..] } else { b"" };
        items.push((top, Some(above.to_vec())));
    }
    Ok(Selection {
        named: items,
        exclude: args.exclude.clone(),
        mode: None,
        latest: None,
    })
}

/// A source does not exist in `origin`, a stage or an image, or else in the context.
#[derive(Debug, thiserror::Error)]
#[error(
    "file not found in {}: stat {path}: file does not exist",
    origin.as_deref().unwrap_or("build context or excluded by .dockerignore")
)]
pub(crate) struct MissingSource {
    path: String,
    pub(crate) origin: Option<String>,
}

/// Escapes the wildcards in a file name, for use as a source pattern.
pub(crate) fn literal(name: &str) -> String {
    let mut out = String::with_capacity(name.len());
    for letter in name.chars() {
        if matches!(letter, '*' | '?' | '[' | '\\') {
            out.push('\\');
        }
        out.push(letter);
    }
    out
}

fn missing(source: &str) -> io::Error {
    let (path, origin) = (source.to_owned(), None);
    io::Error::new(io::ErrorKind::NotFound, MissingSource { path, origin })
}

/// Returns the paths that a source names. Only a pattern can name several or none.
pub(crate) fn names(from: &Tree, source: &str) -> io::Result<Vec<Vec<u8>>> {
    let path = clean(source);
    let invalid = |error| io::Error::new(io::ErrorKind::InvalidInput, error);
    if !Pattern::of_path(&path).map_err(invalid)?.is_wild() {
        let plain = path.replace('\\', "").into_bytes();
        return match from.status(&from.resolve(&plain)?)? {
            Some(_) => Ok(vec![plain]),
            None => Err(missing(source)),
        };
    }
    let (mut found, mut linked) = (vec![Vec::new()], 0);
    for part in path.split('/') {
        let pattern = Pattern::of_path(part).map_err(invalid)?;
        let (mut next, mut seen) = (Vec::new(), HashSet::new());
        for directory in &found {
            check_cancelled()?;
            let real = from.resolve(directory)?;
            let status = from.status(&real)?;
            if status.is_none_or(|status| status.kind != FileType::Directory) {
                continue;
            }
            let before = next.len();
            if part == "**" {
                below(from, &real, directory, &mut seen, &mut next)?;
            } else {
                let names = from.names(&real)?.into_iter();
                let matching = names.filter(|name| pattern.matches(name));
                next.extend(matching.map(|name| join(directory, &name)));
            }
            if real != *directory {
                linked += next.len() - before;
                check_count(linked, LINKED_MATCHES_MAX, "matches through symbolic links")
                    .map_err(io::Error::other)?;
            }
        }
        found = next;
    }
    Ok(found)
}

/// Adds a directory and all directories in it, except those that were `seen`.
fn below(
    from: &Tree,
    real: &[u8],
    path: &[u8],
    seen: &mut HashSet<Vec<u8>>,
    found: &mut Vec<Vec<u8>>,
) -> io::Result<()> {
    let mut open = vec![(real.to_vec(), path.to_vec())];
    while let Some((real, path)) = open.pop() {
        if !seen.insert(path.clone()) {
            continue;
        }
        for name in from.names(&real)?.into_iter().rev() {
            let child = join(&real, &name);
            let status = from.status(&child)?;
            if status.is_some_and(|status| status.kind == FileType::Directory) {
                open.push((child, join(&path, &name)));
            }
        }
        found.push(path);
    }
    Ok(())
}

/// Returns a digest of the files that ignores modification times. An equal digest means that a layer can be reused.
pub(crate) fn digest(from: &Tree, items: &Selection, overrides: Overrides) -> io::Result<String> {
    let mut all = Sha256::new();
    let mut put = |bytes: &[u8]| {
        all.update((bytes.len() as u64).to_le_bytes());
        all.update(bytes);
    };
    items.each(from, |item| {
        let metadata = overrides.apply(&item.status);
        put(&item.to);
        let numbers = [
            item.status.kind.as_raw_mode(),
            metadata.mode,
            metadata.uid,
            metadata.gid,
            item.is_top.into(),
        ];
        put(numbers.map(u32::to_le_bytes).as_flattened());
        match item.status.kind {
            FileType::RegularFile => {
                let mut file = from.open(&item.from)?;
                for (name, value) in file.attributes()? {
                    put(name.as_bytes());
                    put(&value);
                }
                let known = from.digest_cache(&item.from);
                if let Some(digest) = known.and_then(OnceLock::get) {
                    put(digest);
                } else {
                    let mut content = Sha256::new();
                    io::copy(&mut file, &mut HashWriter(&mut content))?;
                    let digest: [u8; 32] = content.finalize().into();
                    put(&digest);
                    known.map(|known| known.set(digest));
                }
            }
            FileType::Symlink => put(&from.target(&item.from)?),
            FileType::Directory => {}
            _ => put(format!("{:?}", item.status.device).as_bytes()),
        }
        Ok(())
    })?;
    Ok(hex::encode(all.finalize()))
}

/// Returns a digest of the image's existing entries at the destinations. The layer is valid for every image with an equal digest.
pub(crate) fn destination_digest(
    from: &Tree,
    items: &Selection,
    over: &Tree,
) -> io::Result<String> {
    let (mut existing, mut resolved) = (BTreeMap::new(), Sha256::new());
    items.each(from, |item| {
        let real = over.resolve(&item.to)?;
        resolved.update(&real);
        resolved.update([0]);
        for path in prefixes(&real) {
            if let Entry::Vacant(entry) = existing.entry(path.to_vec()) {
                let Some(is) = over.status(path)? else {
                    break;
                };
                entry.insert(format!("{:?} {:o} {} {}", is.kind, is.mode, is.uid, is.gid));
            }
        }
        Ok(())
    })?;
    resolved.update(format!("{existing:?}"));
    Ok(hex::encode(resolved.finalize()))
}

pub(crate) struct HashWriter<'a>(pub(crate) &'a mut Sha256);

impl Write for HashWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes the files into a layer.
pub(crate) fn write(
    from: &Tree,
    items: &Selection,
    overrides: Overrides,
    layer: &mut LayerWriter<'_, impl Write>,
) -> io::Result<()> {
    let mut links: HashMap<(u64, u64), Vec<u8>> = HashMap::new();
    items.each(from, |item| {
        let metadata = overrides.apply(&item.status);
        match item.status.kind {
            // An existing directory is unchanged, and a new one gets only the contents of the source.
            FileType::Directory if item.is_top => {
                layer.enter(&item.to)?;
            }
            FileType::Directory => layer.directory(&item.to, metadata)?,
            FileType::RegularFile => {
                if let Some(first) = links.get(&item.status.inode) {
                    return layer.hard_link(&item.to, metadata, first);
                }
                let file = from.open(&item.from)?;
                let attributes = file.attributes()?;
                let real = layer.file(&item.to, metadata, item.status.size, &attributes, file)?;
                if item.status.names > 1 {
                    links.insert(item.status.inode, real);
                }
            }
            FileType::Symlink => layer.link(&item.to, metadata, &from.target(&item.from)?)?,
            FileType::Socket | FileType::Unknown => {}
            _ => layer.node(&item.to, &item.status, metadata)?,
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests;
