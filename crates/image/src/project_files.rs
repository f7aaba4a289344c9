//! Stores an archive of a project's files as an image, so that nodes can copy it from each other.
//!
//! The archive is the only file of the image's layer. Names such as `.wh.x`, which have a meaning
//! in layers, therefore stay ordinary names.

use std::{
    fs::File,
    io::{self, Read, Write as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use serde_json::json;
use tokio::io::AsyncRead;

use crate::{
    blocking_reader::bridge,
    digest::{Digest, HashingWriter, ImageId},
    document::ImageDocument,
    image::Image,
    import::ImportError,
    layers::add_archive,
    record::{Names, record_image},
    store::{ImageStore, Operation},
};

/// The start of the names of received archives.
pub(crate) const UPLOADS: &str = "files.invalid/upload@";
const ARCHIVE: &str = "files.tar";
const STACK_LABEL: &str = "shoal.files.stack";
const MAX_ARCHIVE_BYTES: u64 = 3 << 30;
const BLOCK: u64 = 512;

/// The identity of an archive. Equal values result in the same image on every node.
pub struct ProjectFiles {
    pub stack: String,
    /// The digest of the archive.
    pub digest: Digest,
    /// A secret. Without it, the image's ID would confirm a guess of a password in the files.
    pub salt: Digest,
}

impl ProjectFiles {
    fn salted(&self, purpose: &str) -> Digest {
        let text = format!("{purpose} {} {} {}", self.salt, self.digest, self.stack);
        Digest::of(text.as_bytes())
    }

    /// Returns the name under which the node that received the archive stores its image.
    fn name(&self) -> String {
        format!("{UPLOADS}{}", self.salted("name"))
    }

    fn write_layer(&self, archive: impl Read, path: &Path) -> io::Result<()> {
        let mut file = File::create_new(path)?;
        io::copy(&mut io::repeat(0).take(BLOCK), &mut file)?;
        let mut writer = HashingWriter::new(file);
        io::copy(&mut archive.take(MAX_ARCHIVE_BYTES), &mut writer)?;
        writer.flush()?;
        let (file, digest, size) = writer.finish();
        if digest != self.digest {
            let message = "it does not match its digest, or is larger than 3 GiB";
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }

        let mut header = tar::Header::new_gnu();
        header.set_path(ARCHIVE)?;
        header.set_username(&self.salted("layer").hex()[..31])?;
        header.set_entry_type(tar::EntryType::Regular);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(size);
        header.set_cksum();
        file.write_all_at(header.as_bytes(), 0)?;
        // The header, the padded content, and the two empty blocks that end an archive.
        file.set_len(size.next_multiple_of(BLOCK) + 3 * BLOCK)
    }
}

impl ImageStore {
    /// Stores `archive`, which must match the digest in `files`.
    pub async fn store_project_files(
        &self,
        files: ProjectFiles,
        archive: impl AsyncRead + Send + Unpin + 'static,
    ) -> Result<ImageId, ImportError> {
        let (archive, pump) = bridge(archive);
        let work = self.blocking(move |inner| {
            let layer = inner.blobs.temporary_path("files");
            let written = files.write_layer(archive, layer.path());
            written.map_err(|error| ImportError::Io("receive archive", error))?;

            let operation = Operation::new(inner);
            let pins = &operation.pins;
            let diff_id = add_archive(inner, "of project files", layer, None, pins, &|_| {})?;
            let document = json!({
                "architecture": "unknown",
                "os": "linux",
                "config": {"Labels": {STACK_LABEL: files.stack}},
                "rootfs": {"type": "layers", "diff_ids": [diff_id]},
            });
            let names = Names {
                digest: Some(files.name()),
                deployed_for: Some(files.stack),
                ..Names::default()
            };
            Ok(record_image(
                inner,
                document.to_string().as_bytes(),
                pins,
                names,
            )?)
        });
        tokio::join!(work, pump).0
    }

    /// Returns the image of an archive that is already stored, and keeps it for a deployment.
    pub async fn claim_project_files(&self, files: &ProjectFiles) -> Option<ImageId> {
        let _no_removal = self.inner.leases.block_removals().await;
        let id = self.get(&files.name()).ok()?.id.clone();
        self.inner.claim(&id, &files.stack);
        Some(id)
    }

    /// Returns the path of the archive, if `image` holds project files of `stack`.
    pub fn project_archive(&self, image: &Image, stack: &str) -> Option<PathBuf> {
        let path = self.layers_dir().join(image.lower.last()?).join(ARCHIVE);
        // Any build can set the label, and could put a link to a file of the node there.
        let is_file = path.symlink_metadata().is_ok_and(|found| found.is_file());
        (is_file && image.files_stack() == Some(stack)).then_some(path)
    }
}

impl Image {
    /// Returns the stack whose project files the image holds. Such an image may contain keys.
    pub fn files_stack(&self) -> Option<&str> {
        files_stack(&self.config)
    }
}

pub(crate) fn files_stack(document: &ImageDocument) -> Option<&str> {
    let labels = document.oci().config().as_ref()?.labels().as_ref()?;
    labels.get(STACK_LABEL).map(String::as_str)
}
