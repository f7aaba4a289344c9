//! Stores an archive of a project's files as an image, so that nodes can copy it from each other.
//!
//! The archive is the only file of the image's layer. Names such as `.wh.x`, which have a meaning
//! in layers, therefore stay ordinary names. A second image can add a layer with the files' times.
//! A large archive has a layer for each of its [parts](parts).

mod parts;

use std::{
    collections::BTreeMap,
    fs::File,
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
    locks::PinSet,
    record::{Names, record_image},
    store::{ImageStore, Inner, Operation},
};

/// The start of the names of received archives.
pub(crate) const UPLOADS: &str = "files.invalid/upload@";
const ARCHIVE: &str = "files.tar";
/// Parts have another name, because the previous release would take the first for the whole archive.
const PART: &str = "part.tar";
const LAYER_NAME: &str = "of project files";
const STACK_LABEL: &str = "shoal.files.stack";
const MAX_ARCHIVE_BYTES: u64 = 3 << 30;
const BLOCK: u64 = 512;
const TIMES: &str = "times.json";
/// Enough for the largest number of members.
const MAX_TIMES_BYTES: u64 = 8 << 20;

/// The identity of an archive. Equal values result in the same image on every node.
#[derive(Clone)]
pub struct ProjectFiles {
    pub stack: String,
    /// The digest of the archive, or of the list of its parts.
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

    /// Stores `archive` as the file `name` of a layer, which stays pinned.
    fn add_layer(
        &self,
        inner: &Inner,
        name: &str,
        archive: impl Read,
        pins: &PinSet,
    ) -> Result<Digest, ImportError> {
        let layer = inner.blobs.temporary_path("files");
        let written = self.write_layer(name, archive, layer.path());
        written.map_err(|error| ImportError::Io("receive archive", error))?;
        Ok(add_archive(inner, LAYER_NAME, layer, None, pins, &|_| {})?)
    }

    fn write_layer(&self, name: &str, archive: impl Read, path: &Path) -> io::Result<()> {
        let mut file = File::create_new(path)?;
        io::copy(&mut io::repeat(0).take(BLOCK), &mut file)?;
        let mut writer = HashingWriter::new(file);
        let mut archive = BufReader::with_capacity(256 << 10, archive.take(MAX_ARCHIVE_BYTES));
        io::copy(&mut archive, &mut writer)?;
        writer.flush()?;
        let (file, digest, size) = writer.finish();
        if digest != self.digest {
            let message = "it does not match its digest, or is larger than 3 GiB";
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }

        self.complete_layer(&file, name, size)
    }

    /// Returns the digest of the times.
    fn write_times(&self, times: impl Read, path: &Path) -> io::Result<Digest> {
        let mut list = Vec::new();
        times.take(MAX_TIMES_BYTES + 1).read_to_end(&mut list)?;
        if list.len() as u64 > MAX_TIMES_BYTES {
            let message = "its list of times is larger than 8 MiB";
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }

        let file = File::create_new(path)?;
        file.write_all_at(&list, BLOCK)?;
        self.complete_layer(&file, TIMES, list.len() as u64)?;
        Ok(Digest::of(&list))
    }

    /// Makes `file` an archive of the `size` bytes that follow its first block.
    fn complete_layer(&self, file: &File, name: &str, size: u64) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_path(name)?;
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
            let pins = &Operation::new(inner).pins;
            let layer = files.add_layer(inner, ARCHIVE, archive, pins)?;
            record(inner, &files.stack, files.name(), &[layer], None, pins)
        });
        tokio::join!(work, pump).0
    }

    /// Stores an image that has the archive of the image `content`, and the `times` of its members.
    pub async fn store_project_times(
        &self,
        files: ProjectFiles,
        content: &Image,
        times: impl AsyncRead + Send + Unpin + 'static,
    ) -> Result<ImageId, ImportError> {
        let (mut layers, (times, pump)) = (content.diff_ids().to_vec(), bridge(times));
        let seals = label(&content.config, parts::LABEL).map(str::to_owned);
        let work = self.blocking(move |inner| {
            let pins = &Operation::new(inner).pins;
            for layer in &layers {
                pins.add(layer);
            }
            let layer = inner.blobs.temporary_path("times");
            let written = files.write_times(times, layer.path());
            let digest = written.map_err(|error| ImportError::Io("receive times", error))?;

            layers.push(add_archive(inner, LAYER_NAME, layer, None, pins, &|_| {})?);
            let name = format!("{UPLOADS}{}", files.salted(digest.as_str()));
            record(inner, &files.stack, name, &layers, seals, pins)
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

    /// Returns the files that form the archive, if `image` holds project files of `stack`.
    pub fn project_archive(&self, image: &Image, stack: &str) -> Option<Vec<PathBuf>> {
        let name = label(&image.config, parts::LABEL).map_or(ARCHIVE, |_| PART);
        let layers = image.lower.iter().rev();
        let paths = layers.map(|layer| self.layers_dir().join(layer).join(name));
        // Any build can set the label, and could put a link to a file of the node there.
        let is_file = |path: &PathBuf| path.symlink_metadata().is_ok_and(|found| found.is_file());
        let parts: Vec<_> = paths.take_while(is_file).collect();
        (!parts.is_empty() && image.files_stack() == Some(stack)).then_some(parts)
    }

    /// Returns the path of the times that belong to [the archive](Self::project_archive), if any.
    pub fn project_times(&self, image: &Image) -> Option<PathBuf> {
        let path = self.layers_dir().join(image.lower.first()?).join(TIMES);
        let found = path.symlink_metadata().ok()?;
        (found.is_file() && found.len() <= MAX_TIMES_BYTES).then_some(path)
    }
}

/// Records an image of the pinned `layers`. `seals` is the value of [`parts::LABEL`].
fn record(
    inner: &Inner,
    stack: &str,
    name: String,
    layers: &[Digest],
    seals: Option<String>,
    pins: &PinSet,
) -> Result<ImageId, ImportError> {
    let mut labels = BTreeMap::from([(STACK_LABEL, stack.to_owned())]);
    labels.extend(seals.map(|seals| (parts::LABEL, seals)));
    let document = json!({
        "architecture": "unknown",
        "os": "linux",
        "config": {"Labels": labels},
        "rootfs": {"type": "layers", "diff_ids": layers},
    });
    let names = Names {
        digest: Some(name),
        deployed_for: Some(stack.to_owned()),
        ..Names::default()
    };
    Ok(record_image(
        inner,
        document.to_string().as_bytes(),
        pins,
        names,
    )?)
}

impl Image {
    /// Returns the stack whose project files the image holds. Such an image may contain keys.
    pub fn files_stack(&self) -> Option<&str> {
        files_stack(&self.config)
    }
}

pub(crate) fn files_stack(document: &ImageDocument) -> Option<&str> {
    label(document, STACK_LABEL)
}

fn label<'a>(document: &'a ImageDocument, key: &str) -> Option<&'a str> {
    let labels = document.oci().config().as_ref()?.labels().as_ref()?;
    labels.get(key).map(String::as_str)
}
