//! Stores a large archive as one layer for each part, so that its versions share the unchanged ones.
//!
//! The image has a *seal* for each layer: a digest of the part, the layer and the cluster's secret.
//! Any build can set a label, but none can make another layer pass for a part.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
    path::PathBuf,
    sync::Arc,
};

use tokio::io::AsyncRead;

use super::{ARCHIVE, MAX_ARCHIVE_BYTES, PART, ProjectFiles, files_stack, label, record};
use crate::{
    archive::Joined,
    blocking_reader::bridge,
    catalog::Catalog,
    digest::{Digest, ImageId},
    import::ImportError,
    layers::hash_file,
    store::{ImageStore, Inner, Operation},
};

/// The image's label with the seals, lowest layer first.
pub(super) const LABEL: &str = "shoal.files.parts";
/// The number of hexadecimal digits in a seal. Half of them depend only on the part.
const SEAL: usize = 64;

impl ProjectFiles {
    fn part(&self, digest: &Digest) -> Self {
        let digest = digest.clone();
        Self {
            digest,
            ..self.clone()
        }
    }

    fn seal_prefix(&self) -> String {
        self.salted("part").hex()[..SEAL / 2].to_owned()
    }

    fn seal(&self, layer: &Digest) -> String {
        let proof = self.salted(&format!("seal {layer}"));
        self.seal_prefix() + &proof.hex()[..SEAL / 2]
    }

    /// Returns, for each of `parts`, an image of the stack that has it, and its layer.
    fn find_parts(&self, catalog: &Catalog, parts: &[Digest]) -> Vec<Option<(ImageId, Digest)>> {
        let mut sealed: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for image in catalog.stored_images() {
            let document = &image.document;
            let seals =
                label(document, LABEL).filter(|_| files_stack(document) == Some(&self.stack));
            for (seal, layer) in seals
                .unwrap_or_default()
                .split(' ')
                .zip(document.diff_ids())
            {
                if let Some(prefix) = seal.get(..SEAL / 2)
                    && catalog.layer(layer).is_some_and(|found| !found.damaged)
                {
                    sealed
                        .entry(prefix)
                        .or_default()
                        .push((seal, layer, &image.record.id));
                }
            }
        }

        let find = |digest| {
            let part = self.part(digest);
            let mut candidates = sealed.get(part.seal_prefix().as_str())?.iter();
            let (_, layer, id) = candidates.find(|(seal, layer, _)| **seal == part.seal(layer))?;
            Some(((*id).clone(), (*layer).clone()))
        };
        parts.iter().map(find).collect()
    }

    /// `parts` has the digest of each part, and its size in `sent`, which is 0 for a stored one.
    fn store_parts(
        &self,
        inner: &Arc<Inner>,
        parts: &[(Digest, u64)],
        mut sent: impl Read,
    ) -> Result<ImageId, ImportError> {
        let refused = |text| ImportError::Io("receive archive", io::Error::other(text));
        let (pins, mut bytes) = (&Operation::new(inner).pins, 0_u64);
        let digests: Vec<_> = parts.iter().map(|(digest, _)| digest.clone()).collect();
        let stored = self.find_parts(&inner.catalog(), &digests);

        let name = if parts.len() > 1 { PART } else { ARCHIVE };
        let (mut layers, mut seals) = (Vec::new(), Vec::new());
        for ((digest, size), stored) in parts.iter().zip(stored) {
            let part = self.part(digest);
            let layer = match stored.filter(|_| *size == 0) {
                Some((_, layer)) => {
                    pins.add(&layer);
                    Some(layer)
                }
                None if *size == 0 => None,
                None => Some(part.add_layer(inner, name, sent.by_ref().take(*size), pins)?),
            };
            let layer = layer.and_then(|layer| inner.catalog().layer(&layer).cloned());
            let layer = layer
                .ok_or_else(|| refused("one of its parts is no longer stored; deploy again"))?;

            bytes += layer.size;
            if bytes > MAX_ARCHIVE_BYTES {
                return Err(refused("it is larger than 3 GiB"));
            }
            seals.push(part.seal(&layer.diff_id));
            layers.push(layer.diff_id.clone());
        }

        let seals = (layers.len() > 1).then(|| seals.join(" "));
        record(inner, &self.stack, self.name(), &layers, seals, pins)
    }
}

impl ImageStore {
    /// Returns which of `parts` the stack of `files` has stored, and keeps those for a deployment.
    pub async fn claim_project_parts(&self, files: &ProjectFiles, parts: &[Digest]) -> Vec<bool> {
        let _no_removal = self.inner.leases.block_removals().await;
        let found = files.find_parts(&self.inner.catalog(), parts);
        for (image, _) in found.iter().flatten() {
            self.inner.claim(image, &files.stack);
        }
        found.iter().map(Option::is_some).collect()
    }

    /// Stores an archive of `parts`, each of which has its digest and its size in `sent`. A size of
    /// 0 selects a stored part. The caller has checked that `files` identifies this list.
    pub async fn store_project_parts(
        &self,
        files: ProjectFiles,
        parts: Vec<(Digest, u64)>,
        sent: impl AsyncRead + Send + Unpin + 'static,
    ) -> Result<ImageId, ImportError> {
        let (sent, pump) = bridge(sent);
        let work = self.blocking(move |inner| files.store_parts(inner, &parts, sent));
        tokio::join!(work, pump).0
    }

    /// Stores the [archive](Self::project_archive) of another image. `identify` gets the digest and
    /// size of each part.
    pub async fn copy_project_files(
        &self,
        archive: Vec<PathBuf>,
        identify: impl FnOnce(&[(Digest, u64)]) -> ProjectFiles + Send + 'static,
    ) -> Result<ImageId, ImportError> {
        self.blocking(move |inner| {
            let parts = archive.iter().map(|path| hash_file(&File::open(path)?));
            let parts: io::Result<Vec<_>> = parts.collect();
            let parts = parts.map_err(|error| ImportError::Io("read archive", error))?;
            identify(&parts).store_parts(inner, &parts, Joined::new(&archive))
        })
        .await
    }
}
