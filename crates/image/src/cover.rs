//! Restores the attributes of directories that a layer implies but has no entry for.
//!
//! An archive may contain `tmp/new` but no `tmp`. If it were unpacked over the lower layers, their
//! `/tmp` would be unchanged. Here a layer is unpacked once for all images, so its lower layers are
//! unknown, and overlay shows the attributes of the topmost directory. An image that would show
//! wrong attributes gets an extra top layer, the cover, which contains only directories with the
//! correct attributes.

use std::{collections::BTreeMap, io, os::fd::OwnedFd, path::Path, sync::Arc};

use rustix::{
    fs::{self, Mode},
    io::Errno,
};

use crate::{
    catalog::LayerRecord,
    digest::Digest,
    layers::{LayerError, add_archive},
    locks::PinSet,
    store::Inner,
    unpack::{self, DIRECTORY, names::from_text},
};

/// The maximum number of directories opened for one image. Only a crafted archive implies so many.
const OPENS_MAX: u32 = 2_000_000;

/// Creates the cover for an image with these layers, lowest first, if needed. Most images need
/// none. Blocks.
pub(crate) fn ensure(
    inner: &Inner,
    diff_ids: &[Digest],
    pins: &PinSet,
) -> Result<Option<Digest>, LayerError> {
    let catalog = inner.catalog();
    let layers = catalog.stack(diff_ids);
    if layers.iter().all(|layer| layer.implied.is_empty()) {
        return Ok(None);
    }
    let top = diff_ids.last().map_or("", Digest::as_str);
    let io_error = LayerError::io("compare the directories of", top);
    let wrong = Stack::open(&inner.layers_dir, &layers)
        .and_then(Stack::wrong)
        .map_err(io_error)?;
    if wrong.is_empty() {
        return Ok(None);
    }
    let spooled = inner.blobs.temporary_path("cover");
    std::fs::write(spooled.path(), archive(&wrong).map_err(io_error)?).map_err(io_error)?;
    add_archive(inner, "of directories", spooled, None, pins, &|_| {}).map(Some)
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
    /// The path is not a directory in this layer, which hides it in lower layers.
    Hidden,
    Directory {
        attributes: Attributes,
        hides_lower: bool,
    },
}

struct Stack<'a> {
    layers: Vec<(OwnedFd, &'a LayerRecord)>,
    opens: u32,
}

impl<'a> Stack<'a> {
    fn open(layers_dir: &Path, layers: &'a [Arc<LayerRecord>]) -> io::Result<Self> {
        let open = |layer: &'a Arc<LayerRecord>| {
            let root = fs::open(layers_dir.join(&layer.short), DIRECTORY, Mode::empty())?;
            Ok((root, &**layer))
        };
        Ok(Self {
            layers: layers.iter().map(open).collect::<io::Result<_>>()?,
            opens: 0,
        })
    }

    /// Returns the directories that would have wrong attributes, and their parents.
    fn wrong(mut self) -> io::Result<BTreeMap<Vec<u8>, Attributes>> {
        let mut wrong = BTreeMap::new();
        let implied = self.layers.iter().flat_map(|(_, layer)| &layer.implied);
        let mut implied: Vec<Vec<u8>> = implied.map(|text| from_text(text)).collect();
        implied.sort();
        implied.dedup();
        for path in implied {
            if self.opens > OPENS_MAX {
                tracing::warn!(
                    "too many directories of an image have no archive entry; using default attributes for the rest"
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

    /// Returns the visible and the correct attributes of a directory, or `None` if the stack has no
    /// such directory.
    fn merged(&mut self, path: &[u8]) -> io::Result<Option<(Attributes, Attributes)>> {
        let mut shown = None;
        for at in 0..self.layers.len() {
            let (root, layer) = &self.layers[at];
            let (state, opens) = path_state(root, path)?;
            self.opens += opens;
            match state {
                PathState::Nothing => {}
                PathState::Hidden => break,
                PathState::Directory {
                    attributes,
                    hides_lower,
                } => {
                    let is_implied = layer.implied.iter().any(|text| from_text(text) == path);
                    if !is_implied {
                        return Ok(Some((
                            shown.unwrap_or_else(|| attributes.clone()),
                            attributes,
                        )));
                    }
                    shown.get_or_insert(attributes);
                    if hides_lower {
                        break;
                    }
                }
            }
        }
        Ok(shown.map(|attributes| (attributes.clone(), attributes)))
    }
}

/// Returns the state of a path in a layer, and the number of directories opened to determine it.
fn path_state(root: &OwnedFd, path: &[u8]) -> io::Result<(PathState, u32)> {
    let mut at = root.try_clone()?;
    let (mut hides_lower, mut opens) = (false, 0);
    for name in path.split(|&b| b == b'/') {
        // An opaque directory hides only its contents: its own attributes still come from lower
        // layers.
        hides_lower |= opens > 0 && unpack::is_opaque(&at);
        opens += 1;
        at = match fs::openat(&at, name, DIRECTORY, Mode::empty()) {
            Ok(next) => next,
            Err(Errno::NOENT) if !hides_lower => return Ok((PathState::Nothing, opens)),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {
                return Ok((PathState::Hidden, opens));
            }
            Err(errno) => return Err(errno.into()),
        };
    }
    let attributes = Attributes::of(&at)?;
    Ok((
        PathState::Directory {
            attributes,
            hides_lower,
        },
        opens,
    ))
}

fn archive(directories: &BTreeMap<Vec<u8>, Attributes>) -> io::Result<Vec<u8>> {
    let mut tar = tar::Builder::new(Vec::new());
    for (path, attributes) in directories {
        let xattrs = attributes.xattrs.iter().map(|(name, value)| {
            let name = String::from_utf8_lossy(name);
            (format!("SCHILY.xattr.{name}"), value.as_slice())
        });
        let xattrs: Vec<_> = xattrs.collect();
        let records = xattrs.iter().map(|(key, value)| (key.as_str(), *value));
        tar.append_pax_extensions(records)?;
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Directory);
        header.set_mode(attributes.mode);
        header.set_uid(attributes.uid.into());
        header.set_gid(attributes.gid.into());
        header.set_mtime(0);
        header.set_size(0);
        let path = std::os::unix::ffi::OsStrExt::from_bytes(path.as_slice());
        let path: &std::ffi::OsStr = path;
        tar.append_data(&mut header, path, io::empty())?;
    }
    tar.into_inner()
}
