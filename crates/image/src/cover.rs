//! Restores the attributes of directories that a layer implies but has no entry for.
//!
//! An archive may hold `tmp/new` and no `tmp`. Unpacked over the layers below, it leaves their `/tmp` as it is. Here a layer
//! is unpacked once for all images, its `tmp` can't know what will be below it, and overlay shows the attributes of
//! the uppermost directory. An image that would show one wrongly gets a layer more on top: of directories alone, as they
//! should look.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write as _},
    os::fd::OwnedFd,
    path::Path,
    sync::Arc,
};

use rustix::{
    fs::{self, Mode, OFlags},
    io::Errno,
};

use crate::{
    catalog::{Catalog, LayerRecord},
    digest::Digest,
    layers::LayerError,
    locks::PinSet,
    record::add_archive,
    store::Inner,
    unpack,
};

const DIRECTORY: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);
/// Directories opened for one image. Only an archive made for it has so many without an entry.
const LOOKS_MAX: u32 = 2_000_000;

/// Makes sure that the image of these layers, lowest first, has its cover; most need none. Blocks.
pub(crate) fn ensure(
    inner: &Inner,
    diff_ids: &[Digest],
    pins: &PinSet,
) -> Result<Option<Digest>, LayerError> {
    let catalog = inner.catalog();
    let layers = stack(&catalog, diff_ids);
    if layers.iter().all(|layer| layer.implied.is_empty()) {
        return Ok(None);
    }
    let io_error = |source| LayerError::Io {
        action: "compare the directories of",
        layer: diff_ids.last().map(ToString::to_string).unwrap_or_default(),
        source,
    };
    let wrong = Stack::open(&inner.layers_dir, &layers)
        .and_then(Stack::wrong)
        .map_err(io_error)?;
    if wrong.is_empty() {
        return Ok(None);
    }
    let spooled = inner.blobs.temporary_path("cover");
    fs_write(spooled.path(), &archive(&wrong).map_err(io_error)?).map_err(io_error)?;
    add_archive(inner, "of directories", spooled, None, pins, &|_| {}).map(Some)
}

fn fs_write(path: &Path, content: &[u8]) -> io::Result<()> {
    std::fs::File::create_new(path)?.write_all(content)
}

/// The layers that show something, uppermost first.
pub(crate) fn stack(catalog: &Catalog, diff_ids: &[Digest]) -> Vec<Arc<LayerRecord>> {
    let mut stack: Vec<Arc<LayerRecord>> = Vec::new();
    let mut seen = BTreeSet::new();
    let layers = diff_ids.iter().rev().filter_map(|id| catalog.layer(id));
    let base_of = |layer: &LayerRecord| catalog.layer(layer.base.as_ref()?);
    for layer in layers.flat_map(|layer| [layer].into_iter().chain(base_of(layer))) {
        // Overlay refuses one directory twice in a stack. The lower of two equal layers adds
        // nothing: whatever it shows or hides, the upper one shows or hides above it.
        if seen.insert(Arc::as_ptr(layer)) {
            stack.push(Arc::clone(layer));
        }
        // Overlay itself takes no notice of this mark on the root.
        if layer.opaque {
            break;
        }
    }
    stack
}

/// The visible attributes of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Attributes {
    mode: u32,
    uid: u32,
    gid: u32,
    xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Attributes {
    fn of(directory: &OwnedFd) -> Result<Self, Errno> {
        let stat = fs::fstat(directory)?;
        Ok(Self {
            mode: stat.st_mode & 0o7777,
            uid: stat.st_uid,
            gid: stat.st_gid,
            xattrs: unpack::read_xattrs(directory)?,
        })
    }
}

/// The state of a path in one layer.
enum PathState {
    Nothing,
    /// It is no directory from here down.
    Hidden,
    Directory {
        look: Attributes,
        hides_lower: bool,
    },
}

struct Stack<'a> {
    layers: Vec<(OwnedFd, &'a LayerRecord)>,
    looks: u32,
}

impl<'a> Stack<'a> {
    fn open(layers_dir: &Path, layers: &'a [Arc<LayerRecord>]) -> io::Result<Self> {
        let open = |layer: &'a Arc<LayerRecord>| {
            let root = fs::open(layers_dir.join(&layer.short), DIRECTORY, Mode::empty())?;
            Ok((root, &**layer))
        };
        Ok(Self {
            layers: layers.iter().map(open).collect::<io::Result<_>>()?,
            looks: 0,
        })
    }

    /// The directories that would look wrong, and those they are in.
    fn wrong(mut self) -> io::Result<BTreeMap<Vec<u8>, Attributes>> {
        let mut wrong = BTreeMap::new();
        let implied = self.layers.iter().flat_map(|(_, layer)| &layer.implied);
        let mut implied: Vec<Vec<u8>> = implied.map(|text| from_text(text)).collect();
        implied.sort();
        implied.dedup();
        for path in implied {
            if self.looks > LOOKS_MAX {
                tracing::warn!(
                    "too many directories have no archive entry; the rest get default attributes"
                );
                break;
            }
            let Some((shown, right)) = self.merged(&path)? else {
                continue;
            };
            if shown == right {
                continue;
            }
            for (end, _) in path.iter().enumerate().filter(|(_, b)| **b == b'/') {
                let parent = &path[..end];
                if !wrong.contains_key(parent)
                    && let Some((_, right)) = self.merged(parent)?
                {
                    wrong.insert(parent.to_vec(), right);
                }
            }
            wrong.insert(path, right);
        }
        Ok(wrong)
    }

    /// How the stack shows a directory, and how it should; nothing where it shows none.
    fn merged(&mut self, path: &[u8]) -> io::Result<Option<(Attributes, Attributes)>> {
        let mut shown = None;
        for at in 0..self.layers.len() {
            let (root, layer) = &self.layers[at];
            let (place, looks) = place(root, path)?;
            self.looks += looks;
            match place {
                PathState::Nothing => {}
                PathState::Hidden => break,
                PathState::Directory { look, hides_lower } => {
                    let is_implied = layer.implied.iter().any(|text| from_text(text) == path);
                    if !is_implied {
                        return Ok(Some((shown.unwrap_or_else(|| look.clone()), look)));
                    }
                    shown.get_or_insert(look);
                    if hides_lower {
                        break;
                    }
                }
            }
        }
        Ok(shown.map(|look| (look.clone(), look)))
    }
}

/// What a layer says of a path, and how many directories were opened to know.
fn place(root: &OwnedFd, path: &[u8]) -> io::Result<(PathState, u32)> {
    let mut at = root.try_clone()?;
    let (mut hides_lower, mut looks) = (false, 0);
    for name in path.split(|&b| b == b'/') {
        // What the directory hides is in it: how it looks itself still comes from below.
        hides_lower |= looks > 0 && unpack::is_opaque(&at);
        looks += 1;
        at = match fs::openat(&at, name, DIRECTORY, Mode::empty()) {
            Ok(next) => next,
            Err(Errno::NOENT) if !hides_lower => return Ok((PathState::Nothing, looks)),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {
                return Ok((PathState::Hidden, looks));
            }
            Err(errno) => return Err(errno.into()),
        };
    }
    let look = Attributes::of(&at)?;
    Ok((PathState::Directory { look, hides_lower }, looks))
}

fn archive(directories: &BTreeMap<Vec<u8>, Attributes>) -> io::Result<Vec<u8>> {
    let mut tar = tar::Builder::new(Vec::new());
    for (path, look) in directories {
        let xattrs = look.xattrs.iter().map(|(name, value)| {
            let name = String::from_utf8_lossy(name);
            (format!("SCHILY.xattr.{name}"), value.as_slice())
        });
        let xattrs: Vec<_> = xattrs.collect();
        let records = xattrs.iter().map(|(key, value)| (key.as_str(), *value));
        tar.append_pax_extensions(records)?;
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Directory);
        header.set_mode(look.mode);
        header.set_uid(look.uid.into());
        header.set_gid(look.gid.into());
        header.set_mtime(0);
        header.set_size(0);
        let path = std::os::unix::ffi::OsStrExt::from_bytes(path.as_slice());
        let path: &std::ffi::OsStr = path;
        tar.append_data(&mut header, path, io::empty())?;
    }
    tar.into_inner()
}

/// A path in the index, one character for each byte: names need not be text.
pub(crate) fn to_text(path: &[u8]) -> String {
    path.iter().map(|&byte| char::from(byte)).collect()
}

fn from_text(text: &str) -> Vec<u8> {
    let bytes = text.chars().map(u8::try_from);
    bytes.map(Result::unwrap_or_default).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_in_the_index_are_as_they_were() {
        let all: Vec<u8> = (1..=255).collect();
        assert_eq!(from_text(&to_text(&all)), all);
        assert_eq!(to_text(b"a/b"), "a/b");
    }
}
