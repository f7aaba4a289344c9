//! Identifies what a build has read, regardless of the machine, the times and the umask.

use std::{
    collections::BTreeSet,
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Mutex,
};

use shoal_buildkit::{client::Selection, directory::Directory as _};
use shoal_image_name::digest::{Digest, HashingWriter};
use shoal_project::model::build::BuildInputs;

use super::files::PartialDirectory;
use crate::platform;

/// Larger inputs are not read a second time.
const MAX_BYTES: u64 = 500_000_000;

/// The parts of directories that the builder has requested, with the names of their contexts.
#[derive(Default)]
pub(crate) struct Inputs(Mutex<Vec<(String, PathBuf, PartialDirectory)>>);

impl Inputs {
    pub(super) fn record(&self, name: &str, root: &Path, selection: &Selection) -> io::Result<()> {
        let (paths, ignored) = (selection.paths.clone(), selection.ignored.clone());
        let part = PartialDirectory::new(root.to_owned(), Selection { paths, ignored })?;
        if let Ok(mut parts) = self.0.lock() {
            parts.push((name.to_owned(), root.to_owned(), part));
        }
        Ok(())
    }
}

impl BuildInputs for Inputs {
    fn files(&self) -> Option<BTreeSet<(String, Vec<u8>, PathBuf)>> {
        let mut files = BTreeSet::new();
        for (name, root, part) in self.0.lock().ok()?.iter() {
            files.insert((name.clone(), Vec::new(), root.join(".")));
            let listed = part.list(&mut |stat| {
                let path = root.join(platform::path_from_bytes(&stat.path));
                if !path.starts_with(root.join(".git")) {
                    files.insert((name.clone(), stat.path, path));
                }
                Ok(())
            });
            listed.ok()?;
        }
        Some(files)
    }

    fn digest(&self, started: (i64, i64)) -> Option<Digest> {
        let (mut out, mut bytes) = (HashingWriter::new(io::sink()), 0);
        for (context, name, path) in self.files()? {
            let found = path.symlink_metadata().ok()?;
            let (info, name) = (
                shoal_project::platform::file_info(&found),
                name.escape_ascii(),
            );
            bytes += found.len();
            if info.changed > started || bytes > MAX_BYTES {
                return None;
            }

            if found.is_symlink() {
                write!(
                    out,
                    "{context}\0{name}\0{}\0",
                    path.read_link().ok()?.display()
                )
                .ok()?;
            } else if found.is_file() {
                write!(
                    out,
                    "{context}\0{name}\0\0{} {}\0",
                    info.mode & 0o100,
                    found.len()
                )
                .ok()?;
                io::copy(
                    &mut shoal_project::platform::open_regular_file(&path).ok()?,
                    &mut out,
                )
                .ok()?;
            }
        }
        Some(out.finish().1)
    }
}
