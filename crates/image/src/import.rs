//! Creates an image from a root filesystem archive.

use std::{
    fs::File,
    io::{self, Read},
    sync::Arc,
};

use serde::Serialize;
use serde_json::{Map, Value, json};
use tokio::io::AsyncRead;

use crate::{
    blobs::TemporaryPath,
    blocking_reader::bridge,
    changes::{self, ChangeError},
    digest::{Digest, ImageId},
    document::DocumentError,
    image::Image,
    layers::{LayerError, add_archive},
    platform::Platform,
    record::{Names, RecordError, record_image},
    reference::{ParseReferenceError, Reference},
    store::{ImageStore, Inner, Operation},
    unpack::begins_an_archive,
};

/// Input that is not an archive, such as a disk image, is rejected after this many bytes.
const PROBE_BYTES: usize = 4 << 20;

/// An import failed, and no image was created.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error(transparent)]
    Reference(#[from] ParseReferenceError),
    #[error("cannot import digest reference")]
    DigestReference,
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error("failed to import the image: cannot {0}")]
    Io(&'static str, #[source] io::Error),
    #[error("failed to import the image: the archive is larger than {limit} bytes")]
    TooLarge { limit: u64 },
    #[error(
        "failed to import the image: this is not a tar archive (plain, gzip, zstd, bzip2 or xz)"
    )]
    NoArchive,
    #[error("failed to import the image")]
    Layer(#[from] LayerError),
    #[error("failed to import the image")]
    Record(#[from] RecordError),
}

impl ImageStore {
    /// Creates a single-layer image from a root filesystem archive (tar, optionally compressed).
    /// `changes` are Dockerfile instructions for its configuration.
    pub async fn import(
        &self,
        reader: impl AsyncRead + Send + Unpin + 'static,
        platform: Platform,
        reference: Option<&str>,
        message: &str,
        changes: &[String],
    ) -> Result<Arc<Image>, ImportError> {
        if platform.os != "linux" {
            return Err(RecordError::from(DocumentError::OperatingSystem(platform.os)).into());
        }
        let tag = match reference {
            Some(text) => Some(
                Reference::parse_target(text)?
                    .into_tag_key()
                    .ok_or(ImportError::DigestReference)?,
            ),
            None => None,
        };
        let mut config = Map::new();
        changes::apply(&mut config, changes)?;
        let comment = if message.is_empty() {
            "Imported from -".to_owned()
        } else {
            message.to_owned()
        };
        let created = jiff::Timestamp::now().to_string();

        let (mut archive, pump) = bridge(reader);
        let work = self.blocking(move |inner| {
            let spooled = spool(inner, &mut archive)?;
            import_archive(inner, spooled, tag, |diff_id| {
                let mut document = document(&platform, &config, &created, &comment, diff_id);
                document["comment"] = json!(comment);
                serde_json::to_vec(&document).expect("a JSON value is serializable")
            })
        });
        let (result, ()) = tokio::join!(work, pump);
        let id = result?;
        Ok(self
            .inner
            .catalog()
            .image(&id)
            .expect("recorded with all its layers just now"))
    }
}

/// Builds the configuration. The same input produces the same bytes, and therefore the same id.
pub(crate) fn document(
    platform: &Platform,
    config: &impl Serialize,
    created: &str,
    comment: &str,
    diff_id: &Digest,
) -> Value {
    let mut document = json!({
        "architecture": platform.architecture,
        "os": "linux",
        "created": created,
        "config": config,
        "rootfs": {"type": "layers", "diff_ids": [diff_id]},
        "history": [{"created": created, "comment": comment}],
    });
    if let Some(variant) = &platform.variant {
        document["variant"] = json!(variant);
    }
    document
}

/// Stores a layer archive and an image that consists of it. Blocks.
pub(crate) fn import_archive(
    inner: &Arc<Inner>,
    archive: TemporaryPath,
    tag: Option<String>,
    document: impl FnOnce(&Digest) -> Vec<u8>,
) -> Result<ImageId, ImportError> {
    let operation = Operation::new(inner);
    let diff_id = add_archive(inner, "to import", archive, None, &operation.pins, &|_| {})?;
    let raw = document(&diff_id);
    Ok(record_image(inner, &raw, &operation.pins, Names::tag(tag))?)
}

fn spool(inner: &Inner, input: &mut impl Read) -> Result<TemporaryPath, ImportError> {
    let limit = inner.limits.bytes;
    let spooled = inner.blobs.temporary_path("import");
    let io_error = |source| ImportError::Io("receive archive", source);
    let mut file = File::create_new(spooled.path()).map_err(io_error)?;
    let mut start = Vec::new();
    let looked = input.take(PROBE_BYTES as u64).read_to_end(&mut start);
    if looked.map_err(io_error)? == PROBE_BYTES && !begins_an_archive(&start) {
        // An empty archive is all zeros, with padding of any length. The padding is not stored.
        let mut padded = start.as_slice().chain(&mut *input).take(limit + 1);
        if !is_all_zeros(&mut padded).map_err(io_error)? {
            return Err(ImportError::NoArchive);
        }
        if padded.limit() == 0 {
            return Err(ImportError::TooLarge { limit });
        }
        file.set_len(1024).map_err(io_error)?;
        return Ok(spooled);
    }
    let mut whole = start.as_slice().chain(input).take(limit + 1);
    let copied = io::copy(&mut whole, &mut file).map_err(io_error)?;
    if copied > limit {
        return Err(ImportError::TooLarge { limit });
    }
    Ok(spooled)
}

fn is_all_zeros(input: &mut dyn Read) -> io::Result<bool> {
    let zeros = vec![0; 1 << 16];
    let mut buffer = zeros.clone();
    while let count @ 1.. = input.read(&mut buffer)? {
        if buffer[..count] != zeros[..count] {
            return Ok(false);
        }
    }
    Ok(true)
}
