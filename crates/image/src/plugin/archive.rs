//! Unpacks the archive of `plugin create`, which has `config.json` and `rootfs/`.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

use tokio::io::AsyncRead;

use super::extract;
use crate::{
    blocking_reader::bridge,
    layers::LayerError,
    store::{ImageStore, Inner},
};

const MAX_CONFIG: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum PluginArchiveError {
    #[error("the plugin must have a file config.json of at most 1 MiB")]
    NoConfig,
    #[error("the plugin must have a directory rootfs")]
    NoRoot,
    #[error("the plugin's archive is larger than {0} bytes")]
    TooLarge(u64),
    #[error("failed to store the plugin")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Layer(#[from] LayerError),
}

impl ImageStore {
    /// Makes the archive's `rootfs` the new directory `layer`, and returns its `config.json`. After an error, the parent of
    /// `layer` may have other files.
    pub async fn unpack_plugin(
        &self,
        reader: impl AsyncRead + Send + Unpin + 'static,
        layer: PathBuf,
    ) -> Result<Vec<u8>, PluginArchiveError> {
        let (mut archive, pump) = bridge(reader);
        let work = self.blocking(move |inner| receive(inner, &mut archive, &layer));
        tokio::join!(work, pump).0
    }
}

fn receive(
    inner: &Inner,
    archive: &mut impl Read,
    layer: &Path,
) -> Result<Vec<u8>, PluginArchiveError> {
    let (spooled, limit) = (inner.blobs.temporary_path("plugin"), inner.limits.bytes);
    let mut file = File::create_new(spooled.path())?;
    if io::copy(&mut archive.take(limit + 1), &mut file)? > limit {
        return Err(PluginArchiveError::TooLarge(limit));
    }
    let context = layer.with_extension("context");
    extract(inner, "of the plugin", spooled.path(), &context)?;

    // A link would lead to the files of the host.
    let (config, root) = (context.join("config.json"), context.join("rootfs"));
    if !fs::symlink_metadata(&config).is_ok_and(|own| own.is_file() && own.len() <= MAX_CONFIG) {
        return Err(PluginArchiveError::NoConfig);
    }
    if !fs::symlink_metadata(&root).is_ok_and(|own| own.is_dir()) {
        return Err(PluginArchiveError::NoRoot);
    }

    let config = fs::read(config)?;
    fs::rename(root, layer)?;
    fs::remove_dir_all(context)?;
    Ok(config)
}
