//! An index of the small layers on top of a tree.
//!
//! Without it, a lookup asks each layer in turn, and a build that adds a layer with each step takes quadratic time.

use std::{collections::BTreeMap, io, os::fd::OwnedFd};

use rustix::fs::{self, FileType, Stat};

use crate::files::{
    pack::{is_opaque, is_whiteout},
    root::{join, kind, names, open_below},
};

/// A layer with more entries is not indexed.
const ENTRIES_MAX: usize = 1024;

/// A file or directory that a lookup found.
pub(in crate::files) struct Found {
    pub(super) file: OwnedFd,
    pub(in crate::files) stat: Stat,
    /// The layers that contribute to it, if it is a directory.
    pub(in crate::files) parts: Vec<usize>,
}

/// Layers that add and replace files, but hide nothing else.
#[derive(Default)]
pub(super) struct Index {
    layers: Vec<OwnedFd>,
    /// The top layer that has each path.
    entries: BTreeMap<Vec<u8>, usize>,
}

impl Index {
    pub(super) fn find(&self, real: &[u8]) -> io::Result<Option<Found>> {
        let Some(layer) = self.entries.get(real) else {
            return Ok(None);
        };
        let file = open_below(&self.layers[*layer], real)?;
        Ok(Some(Found {
            stat: fs::fstat(&file)?,
            file,
            parts: Vec::new(),
        }))
    }

    pub(super) fn names(&self, directory: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        let prefix = join(directory, b"");
        let below = self.entries.range(prefix.clone()..);
        below
            .map_while(move |(path, _)| path.strip_prefix(&prefix[..]))
            .filter(|name| !name.contains(&b'/'))
            .map(<[u8]>::to_vec)
    }

    pub(super) fn push(&mut self, layer: OwnedFd, paths: Vec<Vec<u8>>) {
        let top = self.layers.len();
        self.entries
            .extend(paths.into_iter().map(|path| (path, top)));
        self.layers.push(layer);
    }
}

/// Returns all paths of a layer, or `None` if it is too large to index or hides files below it. `is_directory_below` looks up a
/// path in the layers below.
pub(super) fn indexable_paths(
    layer: &OwnedFd,
    is_directory_below: impl Fn(&[u8]) -> io::Result<Option<bool>>,
) -> io::Result<Option<Vec<Vec<u8>>>> {
    let (mut paths, mut directories) = (Vec::new(), vec![Vec::new()]);
    while let Some(directory) = directories.pop() {
        for name in names(&open_below(layer, &directory)?)? {
            let path = join(&directory, &name);
            let entry = open_below(layer, &path)?;
            let stat = fs::fstat(&entry)?;
            let is_directory = kind(&stat) == FileType::Directory;
            let changes_kind = is_directory_below(&path)? == Some(!is_directory);
            let hides = is_whiteout(&entry, &stat) || is_directory && is_opaque(&entry);
            if changes_kind || hides || paths.len() == ENTRIES_MAX {
                return Ok(None);
            }
            directories.extend(is_directory.then(|| path.clone()));
            paths.push(path);
        }
    }
    Ok(Some(paths))
}

#[cfg(test)]
mod tests {
    use crate::files::{Tree, open};

    #[test]
    fn indexed_layers_show_what_stacked_layers_show() {
        let root = tempfile::tempdir().unwrap();
        let layer = |name: &str| open(&root.path().join(name)).unwrap();
        for path in [
            "0/a/old",
            "0/a/same",
            "1/a.b",
            "2/a/same",
            "2/a/d/new",
            "3/e/f",
            "4/a",
        ] {
            let place = root.path().join(path);
            std::fs::create_dir_all(place.parent().unwrap()).unwrap();
            std::fs::write(place, path).unwrap();
        }
        let stacked = Tree::new(["3", "2", "1", "0"].map(layer).into());
        let mut indexed = Tree::new(["1", "0"].map(layer).into());
        assert!(indexed.push(layer("2")).unwrap() && indexed.push(layer("3")).unwrap());
        assert!(
            !indexed.push(layer("4")).unwrap(),
            "it replaces a directory"
        );
        for directory in ["", "a", "a/d", "e"].map(str::as_bytes) {
            assert_eq!(
                indexed.names(directory).unwrap(),
                stacked.names(directory).unwrap()
            );
        }
        for path in ["a/old", "a/same", "a/d/new", "a/d/none", "e/f"].map(str::as_bytes) {
            assert_eq!(
                indexed.read(path, 99).unwrap(),
                stacked.read(path, 99).unwrap()
            );
        }
    }
}
