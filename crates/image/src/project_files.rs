//! Stores an archive of a project's files as an image, so that nodes can copy it from each other.
//!
//! The archive is one file of the image's layer. Names such as `.wh.x`, which have a meaning in
//! layers, therefore stay ordinary names.

use std::{
    fs::{File, Metadata},
    io::{self, BufReader, Read, Write as _},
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
const TIMES: &str = "times.json";
/// Enough for the largest number of members.
const MAX_TIMES_BYTES: u64 = 8 << 20;

/// The identity of an archive. With equal times, it results in the same image on every node.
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

    /// The first `times_bytes` of `body` are the times, and the rest is the archive.
    fn write_layer(&self, mut body: impl Read, times_bytes: u64, path: &Path) -> io::Result<()> {
        let invalid = |message| Err(io::Error::new(io::ErrorKind::InvalidData, message));
        if times_bytes > MAX_TIMES_BYTES {
            return invalid("its list of times is larger than 8 MiB");
        }
        let mut times = Vec::new();
        body.by_ref().take(times_bytes).read_to_end(&mut times)?;

        let mut file = File::create_new(path)?;
        io::copy(&mut io::repeat(0).take(BLOCK), &mut file)?;
        let mut writer = HashingWriter::new(file);
        let mut archive = BufReader::with_capacity(256 << 10, body.take(MAX_ARCHIVE_BYTES));
        io::copy(&mut archive, &mut writer)?;
        writer.flush()?;
        let (file, digest, size) = writer.finish();
        if digest != self.digest {
            return invalid("it does not match its digest, or is larger than 3 GiB");
        }

        let mut end = self.write_header(&file, 0, ARCHIVE, size)?;
        if !times.is_empty() {
            file.write_all_at(&times, end + BLOCK)?;
            end = self.write_header(&file, end, TIMES, times.len() as u64)?;
        }
        // Two empty blocks end an archive.
        file.set_len(end + 2 * BLOCK)
    }

    /// Returns the offset after the member's padded content.
    fn write_header(&self, layer: &File, offset: u64, name: &str, size: u64) -> io::Result<u64> {
        let mut header = tar::Header::new_gnu();
        header.set_path(name)?;
        header.set_username(&self.salted("layer").hex()[..31])?;
        header.set_entry_type(tar::EntryType::Regular);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(size);
        header.set_cksum();
        layer.write_all_at(header.as_bytes(), offset)?;
        Ok(offset + BLOCK + size.next_multiple_of(BLOCK))
    }
}

/// Returns the times that were stored with a [project archive](ImageStore::project_archive).
pub fn project_times(archive: &Path) -> io::Result<Option<Vec<u8>>> {
    let path = archive.with_file_name(TIMES);
    // Like the archive, this could be a link that a build has created.
    let is_usable = |found: Metadata| found.is_file() && found.len() <= MAX_TIMES_BYTES;
    if !path.symlink_metadata().is_ok_and(is_usable) {
        return Ok(None);
    }
    std::fs::read(path).map(Some)
}

impl ImageStore {
    /// Stores `archive`, which must match the digest in `files` after `times_bytes` of times.
    pub async fn store_project_files(
        &self,
        files: ProjectFiles,
        times_bytes: u64,
        archive: impl AsyncRead + Send + Unpin + 'static,
    ) -> Result<ImageId, ImportError> {
        let (archive, pump) = bridge(archive);
        let work = self.blocking(move |inner| {
            let layer = inner.blobs.temporary_path("files");
            let written = files.write_layer(archive, times_bytes, layer.path());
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
