//! Uploads stored blobs to a repository.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::{TryStreamExt as _, stream};

use crate::{
    catalog::Descriptor,
    digest::Digest,
    progress::ProgressSink,
    reference::Reference,
    registry::{MountResult, RegistryError, Session},
    store::ImageStore,
};

/// The number of concurrent blob uploads, Docker's `max-concurrent-uploads`.
const UPLOADS: usize = 5;
/// Bytes between two progress reports.
const PROGRESS_STEP: u64 = 512 * 1024;

pub(crate) struct Uploader<'a> {
    pub(crate) store: &'a ImageStore,
    pub(crate) reference: &'a Reference,
    /// Other repositories of the registry from which a blob can be mounted.
    pub(crate) sources: &'a BTreeMap<Digest, String>,
    pub(crate) progress: &'a ProgressSink,
}

impl Uploader<'_> {
    /// Uploads the blobs that the registry lacks. Progress is reported for the blobs in `names`.
    pub(crate) async fn blobs(
        &self,
        session: &Session,
        blobs: &[Descriptor],
        names: &BTreeMap<Digest, String>,
    ) -> Result<(), RegistryError> {
        for blob in blobs {
            if let Some(name) = names.get(&blob.digest) {
                self.progress.item(name, "Preparing");
            }
        }
        let mut work = Vec::new();
        for blob in blobs {
            let name = names.get(&blob.digest).map(String::as_str);
            work.push(Ok(self.blob(session, blob, name)));
        }
        stream::iter(work)
            .try_for_each_concurrent(UPLOADS, |blob| blob)
            .await
    }

    /// Uploads a blob unless the registry has it. Only layers have a `name` for progress output.
    async fn blob(
        &self,
        session: &Session,
        blob: &Descriptor,
        name: Option<&str>,
    ) -> Result<(), RegistryError> {
        let report = |status: String| {
            if let Some(name) = name {
                self.progress.item(name, status);
            }
        };
        // Registries lose a blob that is uploaded to one repository twice concurrently. A push that
        // waits for this lock finds the blob already uploaded.
        let key = format!("push {} {}", self.reference.name(), blob.digest);
        let locks = &self.store.inner.layer_locks;
        let _alone = locks.acquire(&Digest::of(key.as_bytes())).await;
        if session.has_blob(&blob.digest).await? {
            report("Layer already exists".to_owned());
            return Ok(());
        }
        let source = self.sources.get(&blob.digest).map(String::as_str);
        let source = source.filter(|path| *path != self.reference.path());
        let location = match session.offer(&blob.digest, source).await? {
            MountResult::Mounted => {
                report(format!("Mounted from {}", source.unwrap_or_default()));
                return Ok(());
            }
            MountResult::Wanted(location) => location,
        };
        let (inner, digest) = (Arc::clone(&self.store.inner), blob.digest.clone());
        let open = move || inner.blobs.open_blob(&digest);
        let counter = |name| {
            self.progress
                .counter(name, "Pushing", blob.size, PROGRESS_STEP)
        };
        let progress: Arc<dyn Fn(u64) + Send + Sync> = match name {
            Some(name) => Arc::new(counter(name)),
            None => Arc::new(|_| {}),
        };
        session.upload(blob, &open, location, &progress).await?;
        report("Pushed".to_owned());
        Ok(())
    }
}
