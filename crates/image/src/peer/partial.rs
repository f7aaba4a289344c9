//! A compressed layer that is being received. It is hashed as it arrives, and stored as it was sent.

use std::{
    fs::File,
    io::{self, Write as _},
};

use super::protocol::Position;
use crate::{
    blobs::TemporaryPath,
    catalog::Descriptor,
    digest::{Digest, Hasher},
    disk_space::SpaceGuard,
    layers::LayerError,
    locks::PinSet,
    store::Inner,
    unpack::Compression,
};

pub(super) struct Partial {
    path: TemporaryPath,
    file: File,
    hasher: Hasher,
    space: SpaceGuard,
    pub(super) end: Position,
    /// The index of the peer that sent the first byte.
    pub(super) origin: usize,
}

impl Partial {
    /// Creates an empty file for the blob that `origin` has announced.
    pub(super) fn create(inner: &Inner, blob: Digest, origin: usize) -> io::Result<Self> {
        let path = inner.blobs.temporary_path("fetch");
        Ok(Self {
            file: crate::on_disk(|| File::create_new(path.path()))?,
            path,
            hasher: Hasher::default(),
            space: SpaceGuard::new(inner.limits.keep_free),
            end: Position { blob, offset: 0 },
            origin,
        })
    }

    /// Blocks.
    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.space.before(&self.file, bytes.len() as u64)?;
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        self.end.offset += bytes.len() as u64;
        Ok(())
    }

    /// Unpacks and records the complete blob, if its content matches `diff_id`. Blocks.
    pub(super) fn store(
        self,
        inner: &Inner,
        diff_id: &Digest,
        pins: &PinSet,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<(), LayerError> {
        let name = diff_id.as_str();
        let io_error = LayerError::io("store", name);
        let mut archive = File::open(self.path.path()).map_err(io_error)?;
        let compression = Compression::sniff(&mut archive).map_err(io_error)?;
        let (pending, synced) = std::thread::scope(|scope| {
            let sync = scope.spawn(|| self.file.sync_data());
            let pending = inner.unpack_layer(name, archive, Some(diff_id), progress);
            (pending, sync.join().expect("syncing does not panic"))
        });
        let pending = pending?;
        synced.map_err(io_error)?;
        let media_type = match compression {
            Compression::Gzip => "application/vnd.oci.image.layer.v1.tar+gzip",
            Compression::Zstd => "application/vnd.oci.image.layer.v1.tar+zstd",
            _ => "application/vnd.oci.image.layer.v1.tar",
        };
        // The peer's name for the blob is not trusted.
        let digest = self.hasher.finish();
        pins.add(&digest);
        inner.blobs.keep(self.path, &digest).map_err(io_error)?;
        let blob = Descriptor {
            media_type: media_type.to_owned(),
            digest,
            size: self.end.offset,
        };
        inner.record_layer(pending, blob)
    }
}
