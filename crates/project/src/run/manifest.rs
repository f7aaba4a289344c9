//! Summarises a volume's archive, so that a copy can be compared with its source.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write as _},
    path::PathBuf,
};

use bytes::{Buf as _, Bytes};
use futures_util::TryStreamExt as _;
use shoal_api_types::client::ByteStream;
use shoal_image_name::digest::{Digest, HashingWriter};
use tar::EntryType;
use tokio::sync::mpsc;

use crate::error::{Error, Result};

/// The digest of each directory, file and link. Archives list them in no particular order.
pub(super) struct Manifest(BTreeMap<PathBuf, Digest>);

impl Manifest {
    pub(super) async fn read(mut archive: ByteStream) -> Result<Self> {
        let (sender, chunks) = mpsc::channel(4);
        let parser = tokio::task::spawn_blocking(|| {
            Self::parse(Chunks {
                chunks,
                rest: Bytes::new(),
            })
        });
        while let Some(chunk) = archive.try_next().await? {
            // The parser stops at the archive's end marker, but a later error still counts.
            let _ = sender.send(chunk).await;
        }
        drop(sender);

        let parsed = parser.await.map_err(io::Error::other).flatten();
        parsed.map_err(Error::file("failed to read a volume's archive"))
    }

    fn parse(archive: impl Read) -> io::Result<Self> {
        let mut digests = BTreeMap::new();
        for entry in tar::Archive::new(archive).entries()? {
            let mut entry = entry?;
            let (path, kind) = (entry.path()?.into_owned(), entry.header().entry_type());
            let target = entry.link_name()?.unwrap_or_default().into_owned();

            let digest = match kind {
                // Either name of a file may come first, and carry the content.
                EntryType::Link => digests.get(&target).cloned(),
                EntryType::Regular | EntryType::Directory | EntryType::Symlink => {
                    let mut hasher = HashingWriter::new(io::sink());
                    write!(hasher, "{kind:?} {}\0", target.display())?;
                    io::copy(&mut entry, &mut hasher)?;
                    Some(hasher.finish().1)
                }
                _ => None,
            };
            digests.extend(digest.map(|digest| (path, digest)));
        }
        Ok(Self(digests))
    }

    /// Returns a path that only one of the two has, or whose content differs.
    pub(super) fn difference(&self, other: &Self) -> Option<String> {
        let mut paths = self.0.keys().chain(other.0.keys());
        let path = paths.find(|path| self.0.get(*path) != other.0.get(*path))?;
        Some(path.display().to_string())
    }
}

struct Chunks {
    chunks: mpsc::Receiver<Bytes>,
    rest: Bytes,
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty()
            && let Some(chunk) = self.chunks.blocking_recv()
        {
            self.rest = chunk;
        }
        (&mut self.rest).reader().read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A content that starts with `=` names the target of a hard link.
    fn manifest(files: &[(&str, &str)]) -> Manifest {
        let mut archive = tar::Builder::new(Vec::new());
        for (path, content) in files {
            let mut header = tar::Header::new_gnu();
            if let Some(target) = content.strip_prefix('=') {
                header.set_entry_type(EntryType::Link);
                header.set_size(0);
                archive.append_link(&mut header, path, target).unwrap();
            } else {
                header.set_size(content.len() as u64);
                archive
                    .append_data(&mut header, path, content.as_bytes())
                    .unwrap();
            }
        }
        Manifest::parse(&archive.into_inner().unwrap()[..]).unwrap()
    }

    #[test]
    fn a_copy_must_have_the_same_files_in_any_order() {
        let source = manifest(&[("a", "1"), ("b", "=a"), ("c", "2")]);
        let difference = |files| source.difference(&manifest(files));

        assert_eq!(difference(&[("c", "2"), ("b", "1"), ("a", "=b")]), None);
        assert_eq!(difference(&[("a", "1"), ("b", "=a")]).unwrap(), "c");
        assert_eq!(
            difference(&[("a", "1"), ("b", "=a"), ("c", "3")]).unwrap(),
            "c"
        );
    }
}
