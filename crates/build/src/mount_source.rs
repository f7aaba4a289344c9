//! The files that a bind mount shows, or that a cache mount starts with.

use std::{
    fs::{self, File},
    io::{self, Seek},
    path::{Path, PathBuf},
    sync::Arc,
};

use shoal_engine::{Tree, unpack_archive};

use crate::{
    copy::{self, Overrides, Selection},
    layer::LayerWriter,
};

/// The files of the context, stage or image that a mount names.
pub(crate) struct MountFiles {
    tree: Arc<Tree>,
    items: Selection,
    pub(crate) digest: String,
}

impl MountFiles {
    pub(crate) fn list(tree: Arc<Tree>, source: &str) -> io::Result<Self> {
        let source = if source.is_empty() { "/" } else { source };
        let mut items = copy::select_one(&tree, source, "/files")?;
        // A mounted directory keeps its own mode and owner.
        items.keep_directories();
        let digest = copy::digest(&tree, &items, Overrides::default())?;
        Ok(Self {
            tree,
            items,
            digest,
        })
    }

    /// Copies the file or directory into the new directory `into`, and returns its path.
    pub(crate) fn write(&self, into: &Path) -> io::Result<PathBuf> {
        fs::create_dir(into)?;
        let (archive, nothing) = (into.join("archive"), Tree::nothing());
        let out = io::BufWriter::new(File::create_new(&archive)?);
        let mut layer = LayerWriter::new(out, &nothing, (0, 0), 0);
        copy::write(&self.tree, &self.items, Overrides::default(), &mut layer)?;
        let mut file = layer.finish()?.into_inner()?;
        fs::remove_file(&archive)?;
        file.rewind()?;
        unpack_archive(into, file).map_err(io::Error::other)?;
        Ok(into.join("files"))
    }
}
